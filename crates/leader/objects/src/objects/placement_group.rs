//! Placement groups: consecutive small values share the same members for a short time.
//!
//! Placement examines every node, which is expensive for a value of a kilobyte. Sending to few
//! members also lets requests share socket writes. So a group is reused for a number of values and
//! then replaced. Over many values, the distribution is as even as with individual placement.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use infinicache_erasure::Code;
use infinicache_pool::Member;
use parking_lot::Mutex;

/// The maximum number of values that are placed on one group.
const VALUES_PER_GROUP: u32 = 256;

/// A group of full members takes one value per this many bytes of its smallest member. Evicting a
/// large value also frees space on other members, which must get their turn before the next one.
const BYTES_PER_VALUE_WHEN_FULL: u64 = 512 << 10;

/// How long a group is used. Only a new placement fully checks its members.
const GROUP_LIFETIME: Duration = Duration::from_millis(200);

/// The current placement group, if any.
#[derive(Debug, Default)]
pub(super) struct PlacementGroups(Mutex<Option<PlacementGroup>>);

#[derive(Debug)]
struct PlacementGroup {
    code: Code,
    members: Vec<Arc<Member>>,
    /// True if all members had free space when the group was started.
    had_space: bool,
    left: u32,
    until: Instant,
}

impl PlacementGroups {
    /// Returns the current group for one more value, unless it has expired or a member is unfit.
    pub(super) fn current(
        &self,
        now: Instant,
        is_usable: impl Fn(&Member) -> bool,
        has_space: impl Fn(&Member) -> bool,
    ) -> Option<(Code, Vec<Arc<Member>>)> {
        let mut current = self.0.lock();
        let group = current.as_mut()?;
        group.left = group.left.checked_sub(1)?;
        // A group that started full evicts for every value, so lack of space does not end it.
        let is_usable = |it: &Arc<Member>| is_usable(it) && (!group.had_space || has_space(it));
        if now >= group.until || !group.members.iter().all(is_usable) {
            *current = None;
            return None;
        }
        Some((group.code, group.members.clone()))
    }

    /// Starts a new group, and counts its first value.
    pub(super) fn begin(
        &self,
        code: Code,
        members: Vec<Arc<Member>>,
        has_space: impl Fn(&Member) -> bool,
        now: Instant,
    ) {
        let had_space = members.iter().all(|it| has_space(it));
        let smallest = members.iter().map(|it| it.memory.planned()).min();
        let values = smallest
            .filter(|_| !had_space)
            .map_or(u64::MAX, |it| it / BYTES_PER_VALUE_WHEN_FULL);
        let mut current = self.0.lock();
        *current = Some(PlacementGroup {
            code,
            had_space,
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
    fn group_ends_after_its_number_of_values() {
        let (placement_groups, now) = (PlacementGroups::default(), clock::now());
        assert!(placement_groups.current(now, |_| true, |_| true).is_none());
        placement_groups.begin(code(), Vec::new(), |_| true, now);
        for _ in 1..VALUES_PER_GROUP {
            assert!(placement_groups.current(now, |_| true, |_| true).is_some());
        }
        assert!(placement_groups.current(now, |_| true, |_| true).is_none());
    }

    #[test]
    fn group_ends_after_its_lifetime() {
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
