//! The interface through which a feature says what its objects need.

use std::sync::Arc;

use bytes::Bytes;
use infinicache_host::hash::HashMap;
use infinicache_keys::{
    internal_key::FlushScope,
    role::{ObjectKey, Role},
};
use infinicache_membership::recovered_state::RecoveredObject;
use infinicache_wire::{MemberId, Version};

use crate::{
    hosts::protection::Protection,
    object::{OriginRecord, Slice},
};

/// A feature that stores objects of its own.
///
/// The methods are called on the path of requests, and some under the lock that serializes reservations. They must
/// neither wait nor call back into [`Objects`](crate::Objects). Only [`Self::promise`] is also called under
/// the catalog's locks, so it must take no lock.
pub trait ObjectOwner: Send + Sync {
    /// Returns the role of an internal key, if that is one of this owner's.
    fn role_of(&self, _key: &[u8]) -> Option<Role> {
        None
    }

    /// Returns the protection that the writer of `key` is promised for as long as a journal lists its bytes.
    fn promise(&self, _key: ObjectKey<'_>) -> Option<Protection> {
        None
    }

    /// Rebuilds the owner's state from what an earlier leader has left on the nodes, before any of that is in the
    /// catalog.
    fn recover(&self, recovery: &mut Recovery<'_>);

    /// Forgets what the owner knows about keys that a client deletes, whether or not they have values.
    fn on_delete(&self, _deleted: Deleted<'_>) {}
}

/// The keys that a client deletes.
#[derive(Clone, Copy)]
pub enum Deleted<'a> {
    /// One stored key, which is locked.
    Key(&'a [u8]),
    /// All keys that a flush covers.
    Scope(&'a FlushScope),
}

/// All owners, in the order in which they recover.
#[derive(Default)]
pub(crate) struct Owners(pub(crate) Vec<Arc<dyn ObjectOwner>>);

/// The objects that a new leader has found, and the owners' decisions about their heads.
pub struct Recovery<'a> {
    owners: &'a Owners,
    objects: &'a [RecoveredObject<MemberId>],
    extents: &'a HashMap<Version, Slice>,
    now_ms: u64,
    claims: Claims,
}

/// The record of each head that an owner has claimed, by stored key. A head without one is deleted.
pub(crate) type Claims = HashMap<Bytes, Option<Arc<OriginRecord>>>;

impl Owners {
    pub(crate) fn classify<'a>(&self, key: &'a [u8]) -> ObjectKey<'a> {
        let role = match Role::of(key) {
            Role::Marker => self
                .0
                .iter()
                .find_map(|owner| owner.role_of(key))
                .unwrap_or(Role::Marker),
            role => role,
        };
        ObjectKey { bytes: key, role }
    }

    pub(crate) fn promise(&self, key: ObjectKey<'_>) -> Option<Protection> {
        self.0.iter().find_map(|owner| owner.promise(key))
    }

    pub(crate) fn on_delete(&self, deleted: Deleted<'_>) {
        self.0.iter().for_each(|owner| owner.on_delete(deleted));
    }

    pub(crate) fn recover(
        &self,
        objects: &[RecoveredObject<MemberId>],
        extents: &HashMap<Version, Slice>,
        now_ms: u64,
    ) -> Claims {
        let mut recovery = Recovery {
            owners: self,
            objects,
            extents,
            now_ms,
            claims: Claims::default(),
        };
        self.0.iter().for_each(|owner| owner.recover(&mut recovery));
        recovery.claims
    }
}

impl<'a> Recovery<'a> {
    /// Returns the newest readable version of each key.
    pub fn objects(&self) -> &'a [RecoveredObject<MemberId>] {
        self.objects
    }

    /// Returns all of the extent `id`, if it was found.
    pub fn extent(&self, id: Version) -> Option<&'a Slice> {
        self.extents.get(&id)
    }

    /// Returns the pool's time in Unix milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Returns the role of a stored key.
    pub fn role_of(&self, key: &[u8]) -> Role {
        self.owners.classify(key).role
    }

    /// Returns whether an owner that has already recovered makes a promise for a stored key.
    pub fn has_promise(&self, key: &[u8]) -> bool {
        self.owners.promise(self.owners.classify(key)).is_some()
    }

    /// Makes the object of a stored key the head of `record`, and keeps the extents of that. Without a record, the
    /// object is deleted.
    pub fn claim(&mut self, key: &[u8], record: Option<Arc<OriginRecord>>) {
        self.claims.insert(Bytes::copy_from_slice(key), record);
    }
}
