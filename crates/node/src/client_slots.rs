//! The limit on the links of clients.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The slots of all clients.
#[derive(Debug)]
pub(crate) struct ClientSlots {
    free: Arc<Semaphore>,
    limit: usize,
}

/// The slot of one client, which is freed on drop.
#[derive(Debug)]
pub(crate) struct ClientSlot {
    permit: OwnedSemaphorePermit,
    limit: usize,
}

impl ClientSlots {
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            free: Arc::new(Semaphore::new(limit)),
            limit,
        })
    }

    /// Returns a slot, unless all are taken.
    pub(crate) fn take(&self) -> Option<ClientSlot> {
        Some(ClientSlot {
            permit: self.free.clone().try_acquire_owned().ok()?,
            limit: self.limit,
        })
    }
}

impl ClientSlot {
    /// Returns whether half of the slots are taken, so that an idle client should give up its own.
    pub(crate) fn is_needed(&self) -> bool {
        self.permit.semaphore().available_permits() <= self.limit / 2
    }
}
