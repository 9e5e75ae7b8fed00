//! What the loss of an object would cost, and what may be evicted to make room for one.
//!
//! Every decision about a loss compares these two ranks. With a definition for each feature, each new pair of features
//! disagreed about some object, and one of them deleted it.

use infinicache_keys::role::Role;

/// The size below which a client's value counts as small on disk. Its chunks then take a far larger share of a disk
/// node's memory than of its disk.
pub(crate) const SMALL_VALUE_BYTES: u64 = 64 << 10;

/// Returns the length of the value that an object with `role` and `size` stores, or `None` if it stores only a part.
pub(crate) fn whole_value_size(role: Role, size: u64) -> Option<u64> {
    let is_part = matches!(
        role,
        Role::Extent | Role::Upload | Role::Segment | Role::Staged
    );
    (!is_part).then_some(size)
}

/// What the loss of an object's chunks would cost, cheapest first. [`Objects::loss`](crate::Objects::loss) ranks an object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Loss {
    /// Another fetch from an origin or a mirror's upstream.
    Refetchable,
    /// A restore from the backing store.
    BackedUp,
    /// Like one of those, but the cache has promised to keep it: it is pinned, or has `evict=never` and a backup. It is
    /// below an only copy, because a drain that can save only one must save what cannot return.
    Pinned,
    /// The value. Its client accepts that from a full cache, but from no other.
    #[default]
    OnlyCopy,
    /// A value with `evict=never`.
    NeverEvicted,
    /// A write that was acknowledged in place of its origin. The later writes of its bucket would be held too.
    Unflushed,
}

/// What may be evicted to make room for an object, least first. Nothing that [is kept](Loss::is_kept) ever is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum MayEvict {
    /// It takes only free space.
    Nothing,
    /// What has another copy, was used before the object, and is not being read.
    ColderCopies,
    /// What has another copy, and is not being read.
    Copies,
    /// What has another copy, and the only copies that have been idle for `--protect-recent`.
    CopiesAndIdleValues,
    /// Also recently used only copies, after all others.
    #[default]
    AnyValue,
}

impl Loss {
    /// Returns whether an origin or the backing store has the bytes too.
    pub fn has_other_copy(self) -> bool {
        self <= Self::Pinned
    }

    /// Returns whether the object is never evicted.
    pub fn is_kept(self) -> bool {
        self == Self::Pinned || self.is_irreplaceable()
    }

    /// Returns whether the object is kept, and exists nowhere else.
    pub fn is_irreplaceable(self) -> bool {
        self >= Self::NeverEvicted
    }

    /// Returns the rank in the backing store of an object with this rank and `role`. A running leader can write the list
    /// of pins again, but one that starts without nodes has only the store's copy.
    pub fn in_store(self, role: Role) -> Self {
        match role {
            Role::PinList => Self::NeverEvicted,
            _ => self,
        }
    }

    /// Returns whether an object with this rank belongs to a small value of a client, given the length of that value.
    ///
    /// The small files of a model do not, because its memory nodes cannot stop until they have moved too. Nor does a part
    /// of a value whose length is still unknown, because a large value would be evicted with its short last part.
    pub(crate) fn is_small_value(self, value_size: Option<u64>) -> bool {
        value_size.is_some_and(|size| size < SMALL_VALUE_BYTES)
            && !matches!(self, Self::Refetchable | Self::Pinned)
    }
}

impl MayEvict {
    /// Returns what a write of an object with the rank `loss` may evict. One that has another copy can be served without
    /// being stored, so it must not cost a value that a client still uses.
    pub fn for_write(loss: Loss) -> Self {
        if loss.has_other_copy() {
            Self::CopiesAndIdleValues
        } else {
            Self::AnyValue
        }
    }

    /// Returns whether it can cost a value that exists nowhere else.
    pub fn includes_only_copies(self) -> bool {
        self >= Self::CopiesAndIdleValues
    }
}
