//! What an object is for. Its role follows from its stored key, so no label has it.
//!
//! Only this module and the owners of journals read a role from a key. That happens when a write opens or an
//! object is recovered.

use infinicache_membership::label::OlderRelease;
use infinicache_wire::hidden_database::{self, PINS_KEY};

use crate::{database::Database, internal_key, page_key};

/// The purpose of an object. `docs/design/internals.md` says who creates, protects, evicts and recovers each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// A client's value, or the head of one whose bytes are in extents or pages.
    Value,
    /// The list of pins, which is never evicted and gets no time to live from a policy.
    PinList,
    /// The record or a part of a multipart upload.
    Upload,
    /// A part of one large put. It counts toward no quota.
    Segment,
    /// A part of a write that is also on its way to an origin.
    Staged,
    /// Bytes that heads list.
    Extent,
    /// A range of an origin's object.
    Page,
    /// The record of an asynchronous flush, or an internal object of an unknown kind.
    Marker,
    /// An owner's record of work that is still to do. It has twice the usual copies, and neither it nor its extents
    /// are evicted. The field says what a release without that owner must do with its chunks.
    Journal(Option<OlderRelease>),
}

/// A stored key with its role.
#[derive(Clone, Copy, Debug)]
pub struct ObjectKey<'a> {
    /// The stored key.
    pub bytes: &'a [u8],
    /// The role of every object with that key.
    pub role: Role,
}

impl Role {
    /// Returns the role of a stored key that no owner claims.
    pub fn of(stored: &[u8]) -> Self {
        if let Some(body) = Database::internal_body(stored) {
            return match body.last() {
                Some(&page_key::KIND) => Self::Page,
                Some(kind) if internal_key::EXTENT_KINDS.contains(kind) => Self::Extent,
                _ => Self::Marker,
            };
        }
        match Database::key(stored) {
            _ if Database::of(stored) != Database::UPLOADS => Self::Value,
            name if name == PINS_KEY.as_bytes() => Self::PinList,
            name if hidden_database::is_segment(name) => Self::Segment,
            name if hidden_database::is_staged(name) => Self::Staged,
            _ => Self::Upload,
        }
    }

    /// Returns whether no client can name such an object.
    pub fn is_internal(self) -> bool {
        matches!(
            self,
            Self::Extent | Self::Page | Self::Marker | Self::Journal(_)
        )
    }

    /// Returns whether such an object is in a journal.
    pub fn is_journal(self) -> bool {
        matches!(self, Self::Journal(_))
    }
}

#[cfg(test)]
mod tests {
    use infinicache_wire::{Version, pages::Record};

    use super::*;
    use crate::internal_key::{FlushScope, InternalKey};

    #[test]
    fn each_kind_of_key_has_its_role() {
        let id = Version::default();
        let upload = |name: &str| Database::UPLOADS.encode(name.as_bytes()).to_vec();
        let scope = FlushScope {
            prefix: Default::default(),
            database: None,
        };
        let page = page_key::encode(b"b/k", &Record::supplied(id, 1, 1, 1), 1, 0);
        for (key, role) in [
            // Only the hidden database gives these names a meaning.
            (b"b/staged/1/1G".to_vec(), Role::Value),
            (Database::default().encode(b"\0\x80G").to_vec(), Role::Value),
            (upload(PINS_KEY), Role::PinList),
            (upload("b/1/1"), Role::Upload),
            (upload("b/segments/1/1"), Role::Segment),
            (upload("b/staged/1/1"), Role::Staged),
            (
                InternalKey::Extent(upload("b/staged/1/1").into(), id)
                    .encode()
                    .to_vec(),
                Role::Extent,
            ),
            (page.to_vec(), Role::Page),
            (
                InternalKey::Flush(scope, id).encode().to_vec(),
                Role::Marker,
            ),
        ] {
            assert_eq!(Role::of(&key), role, "{}", key.escape_ascii());
            assert_eq!(role.is_internal(), Database::internal_body(&key).is_some());
        }
    }
}
