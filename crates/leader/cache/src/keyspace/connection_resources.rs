//! What a smart client's connection owns.

use std::sync::Arc;

use infinicache_objects::{ClientResources, LeaseRequest, Objects};
use infinicache_read_through::RemoteLease;
use infinicache_wire::WriteId;

/// The open writes, read leases and page leases of one connection. Dropping this releases them.
pub struct ConnectionResources {
    pub(super) owned: ClientResources,
    fetches: Vec<Arc<RemoteLease>>,
    /// The request of a front's running `GET`.
    pub(super) lease_request: Option<LeaseRequest>,
}

impl ConnectionResources {
    pub(super) fn new(objects: Objects) -> Self {
        Self {
            owned: ClientResources::new(objects),
            fetches: Vec::new(),
            lease_request: None,
        }
    }

    /// Adds a lease on a page that the connection fetches.
    pub(super) fn add_fetch(&mut self, lease: Arc<RemoteLease>) {
        self.fetches.retain(|fetch| fetch.is_active());
        self.fetches.push(lease);
    }

    /// Takes over what a concurrent command of the same connection has acquired.
    pub fn absorb(&mut self, mut other: Self) {
        self.owned.absorb(&mut other.owned);
        self.fetches.append(&mut other.fetches);
    }

    /// Releases one lease on the value of `write`, for a client that does not know the lease's ID.
    pub fn release_one_of(&self, write: WriteId) {
        self.owned.release_one_of(write);
    }

    /// Returns whether all writes and leases of the connection have ended.
    pub fn is_empty(&mut self) -> bool {
        self.fetches.retain(|fetch| fetch.is_active());
        self.owned.is_empty() && self.fetches.is_empty()
    }
}
