//! The state that the backlogs of all buckets share.

use std::sync::{Arc, atomic::AtomicBool};

use bytes::Bytes;
use infinicache_objects::{KeyPolicies, ObjectParts, Objects, Placement, Room};
use infinicache_pool::Nodes;
use infinicache_read_through::{ReadThrough, Sources};
use infinicache_transfers::Transfers;

use crate::{backlog::Backlogs, metrics::WriteBackMetrics};

/// The cache as write-back sees it. Clones share the same state.
///
/// The handle that [`Self::new`] returns holds no key locks. An operation that may lock a key therefore takes its
/// caller's [`Objects`].
#[derive(Clone)]
pub struct WriteBack {
    pub(crate) objects: Objects,
    pub(crate) shared: Arc<WriteBackState>,
}

pub(crate) struct WriteBackState {
    pub(crate) backlogs: Arc<Backlogs>,
    pub(crate) placement: Arc<Placement>,
    pub(crate) room: Arc<Room>,
    pub(crate) nodes: Nodes,
    pub(crate) transfers: Transfers,
    pub(crate) read_through: ReadThrough,
    pub(crate) policies: Arc<KeyPolicies>,
    pub(crate) sources: Arc<Sources>,
    /// True if this leader has discarded the contents of the nodes.
    pub(crate) has_restarted_empty: AtomicBool,
    pub(crate) metrics: WriteBackMetrics,
}

impl WriteBack {
    /// Creates the state. `backlogs` must be among the owners of `objects`.
    pub fn new(
        objects: Objects,
        parts: &ObjectParts,
        backlogs: Arc<Backlogs>,
        nodes: Nodes,
        transfers: Transfers,
        read_through: ReadThrough,
        sources: Arc<Sources>,
    ) -> Self {
        let shared = WriteBackState {
            backlogs,
            placement: parts.placement.clone(),
            room: parts.room.clone(),
            nodes,
            transfers,
            read_through,
            policies: objects.settings().policies.clone(),
            sources,
            has_restarted_empty: AtomicBool::new(false),
            metrics: WriteBackMetrics::default(),
        };
        Self {
            objects,
            shared: Arc::new(shared),
        }
    }

    /// Returns a handle with the locks of `objects`.
    pub(crate) fn with(&self, objects: Objects) -> Self {
        Self {
            objects,
            shared: self.shared.clone(),
        }
    }

    pub(crate) fn without_locks(&self) -> Self {
        self.with(self.objects.without_locks())
    }

    pub(crate) async fn lock(&self, keys: &[Bytes]) -> Self {
        self.with(self.objects.lock(keys).await)
    }
}
