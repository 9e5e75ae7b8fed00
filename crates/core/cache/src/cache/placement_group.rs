//! Small values that come one after another go to the same members, for a while.
//!
//! Finding members looks at every node, which is much for a value of a kilobyte; and what goes to
//! few members at a time goes out in few writes. So members are kept for some values, and then
//! others take their turn. Over many values that is as even as if each had been placed alone.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use infinicache_erasure::Code;
use infinicache_pool::Member;
use parking_lot::Mutex;

/// Values that go to the same members.
const VALUES_PER_GROUP: u32 = 256;

/// A group of full members takes one value for each so many bytes of the smallest. Each eviction of a
/// large value also frees room on other members, which must get their turn before the next one.
const BYTES_PER_VALUE_WHEN_FULL: u64 = 512 << 10;

/// For how long they do: members are made sure of when they are placed on.
const GROUP_LIFETIME: Duration = Duration::from_millis(200);

/// The members whose turn it is.
#[derive(Debug, Default)]
pub(super) struct PlacementGroups(Mutex<Option<PlacementGroup>>);

#[derive(Debug)]
struct PlacementGroup {
    code: Code,
    members: Vec<Arc<Member>>,
    /// Whether all of them had room for more when their turn began.
    roomy: bool,
    left: u32,
    until: Instant,
}

impl PlacementGroups {
    /// Whose turn it is, if it is not over and `is_sound` says so of each.
    pub(super) fn current(
        &self,
        now: Instant,
        is_sound: impl Fn(&Member) -> bool,
        has_room: impl Fn(&Member) -> bool,
    ) -> Option<(Code, Vec<Arc<Member>>)> {
        let mut current = self.0.lock();
        let group = current.as_mut()?;
        group.left = group.left.checked_sub(1)?;
        // Where there was none, room is made all along.
        let is_sound = |it: &Arc<Member>| is_sound(it) && (!group.roomy || has_room(it));
        if now >= group.until || !group.members.iter().all(is_sound) {
            *current = None;
            return None;
        }
        Some((group.code, group.members.clone()))
    }

    pub(super) fn begin(
        &self,
        code: Code,
        members: Vec<Arc<Member>>,
        has_room: impl Fn(&Member) -> bool,
        now: Instant,
    ) {
        let roomy = members.iter().all(|it| has_room(it));
        let smallest = members.iter().map(|it| it.memory.planned()).min();
        let values = smallest
            .filter(|_| !roomy)
            .map_or(u64::MAX, |it| it / BYTES_PER_VALUE_WHEN_FULL);
        let mut current = self.0.lock();
        *current = Some(PlacementGroup {
            code,
            roomy,
            members,
            left: values.clamp(1, VALUES_PER_GROUP.into()) as u32 - 1,
            until: now + GROUP_LIFETIME,
        });
    }
}

#[cfg(test)]
mod tests {
    use infinicache_host::clock;

    use super::*;

    fn code() -> Code {
        Code::new(1, 2).unwrap()
    }

    #[test]
    fn a_group_serves_its_turn_and_no_longer() {
        let (placement_groups, now) = (PlacementGroups::default(), clock::now());
        assert!(placement_groups.current(now, |_| true, |_| true).is_none());
        placement_groups.begin(code(), Vec::new(), |_| true, now);
        for _ in 1..VALUES_PER_GROUP {
            assert!(placement_groups.current(now, |_| true, |_| true).is_some());
        }
        assert!(placement_groups.current(now, |_| true, |_| true).is_none());
    }

    #[test]
    fn a_group_serves_its_term_and_no_longer() {
        let (placement_groups, now) = (PlacementGroups::default(), clock::now());
        placement_groups.begin(code(), Vec::new(), |_| true, now);
        assert!(
            placement_groups
                .current(now + GROUP_LIFETIME / 2, |_| true, |_| true)
                .is_some()
        );
        assert!(
            placement_groups
                .current(now + GROUP_LIFETIME, |_| true, |_| true)
                .is_none()
        );
        assert!(placement_groups.current(now, |_| true, |_| true).is_none());
    }
}
