//! Why an object moves, and what may therefore be evicted for it. No other place decides that.
//!
//! A task cannot know what a move will find, because other writes and moves change the nodes meanwhile. So it only names
//! its cause, and eviction checks each victim against the result.

use infinicache_host::fail_point;
use infinicache_objects::{Loss, MayEvict};

/// The reason for a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The object would be better off elsewhere: on an emptier node or another host, with another code, or in memory.
    Improvement,
    /// Nobody reads it, its policy names another place, or its class needs headroom.
    Settling,
    /// Writes wait for its room, and may themselves evict this much.
    Writes(MayEvict),
    /// It has lost chunks, or the protection that its writer was promised.
    Repair,
    /// Its chunks have no place, because other programs have taken the space, or disks refuse writes.
    FullDisks,
    /// Its member is about to exit.
    Drain {
        /// True if it was used since eviction last considered it.
        was_used: bool,
    },
    /// Its members are about to exit, and get no replacement.
    Rescue {
        /// True if the members that stay cannot serve it.
        would_be_lost: bool,
        /// True if a member cannot wait.
        is_urgent: bool,
        /// True if replacements are no longer expected in time.
        is_overdue: bool,
    },
}

impl Cause {
    /// Returns the cause that counts while other programs keep the object's class below its configured capacity.
    ///
    /// A node's capacity is then an estimate. That of a new node starts far too low, so a repair would evict the values
    /// that it has just repaired, although all of them fit.
    pub(crate) fn while_space_is_taken(self) -> Self {
        match self {
            Self::Repair | Self::Drain { .. } => Self::FullDisks,
            other => other,
        }
    }

    /// Returns what may be evicted to move an object with the rank `loss`. It is never more than its write could evict.
    pub(crate) fn may_evict(self, loss: Loss) -> MayEvict {
        let like_its_write = MayEvict::for_write(loss);
        let is_worth_others = match self {
            // A model that is larger than memory would push out all others, and two that are not, each other.
            Self::Improvement => false,
            // The object is safe where it is, so a value would be lost for nothing. Copies must go, or the first models
            // would own the disks until they expire, and the memory nodes would never stop again.
            Self::Settling => return MayEvict::ColderCopies,
            // The eviction only happens in another class than without the move. If the move could evict more than those
            // writes, a scan of an origin would displace values that are in use.
            Self::Writes(of_writes) => {
                return of_writes.min(like_its_write).max(MayEvict::ColderCopies);
            }
            // A full cache is the usual state, and would otherwise lose more parity with each node until it loses values.
            Self::Repair => true,
            // Other programs' files must not cost a value, unless a promise depends on it. The object stays readable.
            Self::FullDisks if matches!(loss, Loss::Pinned | Loss::OnlyCopy) => {
                return MayEvict::Copies;
            }
            Self::FullDisks => loss.is_irreplaceable(),
            // A cold object is among the next to be evicted anyway. It keeps its other chunks, and is repaired later.
            Self::Drain { was_used } => was_used || loss.is_kept(),
            // An urgent member exits with the chunks that it still has, so this is the last chance to keep the parity.
            Self::Rescue {
                would_be_lost,
                is_urgent,
                ..
            } if loss.is_irreplaceable() => would_be_lost || is_urgent,
            // To evict is to lose something for certain. That pays only against a certain loss which nothing else
            // prevents, and which costs more than a fetch. An autoscaler may still add a host during an ordinary drain.
            Self::Rescue {
                would_be_lost,
                is_urgent,
                is_overdue,
            } => {
                let is_last_chance = is_urgent || is_overdue || fail_point("drains_evict_last");
                would_be_lost && is_last_chance && loss >= Loss::Pinned
            }
        };
        if is_worth_others {
            like_its_write
        } else {
            MayEvict::Nothing
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOSSES: [Loss; 6] = [
        Loss::Refetchable,
        Loss::BackedUp,
        Loss::Pinned,
        Loss::OnlyCopy,
        Loss::NeverEvicted,
        Loss::Unflushed,
    ];

    #[test]
    fn move_that_nothing_forces_costs_no_value() {
        for cause in [Cause::Improvement, Cause::Settling] {
            for loss in LOSSES {
                assert!(!cause.may_evict(loss).includes_only_copies());
            }
        }
    }

    #[test]
    fn demotion_evicts_no_more_than_either_write_could() {
        let for_page = Cause::Writes(MayEvict::for_write(Loss::Refetchable));
        let for_value = Cause::Writes(MayEvict::for_write(Loss::OnlyCopy));
        let sparing = MayEvict::CopiesAndIdleValues;
        assert_eq!(for_page.may_evict(Loss::OnlyCopy), sparing);
        assert_eq!(for_value.may_evict(Loss::Refetchable), sparing);
        assert_eq!(for_value.may_evict(Loss::OnlyCopy), MayEvict::AnyValue);
    }

    #[test]
    fn ordinary_rescue_evicts_only_for_promises_until_it_is_overdue() {
        let evicting = |is_overdue| {
            let cause = Cause::Rescue {
                would_be_lost: true,
                is_urgent: false,
                is_overdue,
            };
            LOSSES.map(|loss| cause.may_evict(loss) != MayEvict::Nothing)
        };
        assert_eq!(evicting(false), [false, false, false, false, true, true]);
        assert_eq!(evicting(true), [false, false, true, true, true, true]);
    }
}
