//! Keeps the chunks of an object alive while another process reads them.

use infinicache_host::clock;
use infinicache_wire::WriteId;

use super::Objects;
use crate::object::ObjectRef;

impl Objects {
    /// Returns a new lease on `found`, or `None` if there are too many.
    pub fn lease_read(&self, found: &ObjectRef) -> Option<u64> {
        self.shared.metadata.read_leases.grant(found, clock::now())
    }

    /// Returns whether a lease has not ended yet.
    pub fn has_lease(&self, lease: u64) -> bool {
        self.shared.metadata.read_leases.is_active(lease)
    }

    /// Returns the leases on the object that `write` stored, oldest first.
    pub fn leases_of(&self, write: WriteId) -> Vec<u64> {
        self.shared.metadata.read_leases.of_write(write)
    }

    /// Releases a lease.
    pub fn release_lease(&self, lease: u64) {
        self.shared.metadata.read_leases.release(lease);
    }

    /// Returns the object that `write` stored, if a lease keeps it alive.
    pub fn leased(&self, write: WriteId) -> Option<ObjectRef> {
        self.shared.metadata.read_leases.leased(write)
    }
}
