//! Tracks how many bytes eviction must free on each member.

use infinicache_wire::MemberId;

use crate::object::Object;

/// The bytes needed on each member, and the bytes found so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Shortfall(Vec<OnMember>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct OnMember {
    member: MemberId,
    needed: u64,
    found: u64,
}

impl Shortfall {
    /// Creates a shortfall, ignoring members that need 0 bytes.
    pub(crate) fn new(needed: impl IntoIterator<Item = (MemberId, u64)>) -> Self {
        let needed = needed.into_iter().filter(|(_, needed)| *needed > 0);
        let on_member = |(member, needed)| OnMember {
            member,
            needed,
            found: 0,
        };
        Self(needed.map(on_member).collect())
    }

    /// Returns whether enough bytes were found on every member.
    pub(crate) fn is_met(&self) -> bool {
        self.0.iter().all(|it| it.found >= it.needed)
    }

    /// Returns a member that still needs more bytes.
    pub(crate) fn unmet_on(&self) -> Option<MemberId> {
        let unmet = self.0.iter().find(|it| it.found < it.needed);
        unmet.map(|it| it.member)
    }

    /// Returns whether `object` has a chunk on a member that still needs more bytes.
    pub(crate) fn needs(&self, object: &Object) -> bool {
        let is_unmet = |it: &OnMember, member| it.member == member && it.found < it.needed;
        let mut needs = false;
        object.each_holder(|_, member| needs |= self.0.iter().any(|it| is_unmet(it, member)));
        needs
    }

    /// Counts the chunks of `object` as found if any of them is needed, and returns whether one
    /// was.
    pub(crate) fn add(&mut self, object: &Object) -> bool {
        let needs = self.needs(object);
        if needs {
            object.each_holder(|index, member| {
                if let Some(it) = self.0.iter_mut().find(|it| it.member == member) {
                    it.found += object.footprint(index);
                }
            });
        }
        needs
    }
}
