//! A link to a node of the same process, without a socket: a simulation looks into it, frozen or not.

use std::sync::Arc;

use infinicache_host::clock;
use infinicache_wire::{InstanceId, Reply, Request};

use crate::{instance::Instance, store::on_disk};

/// A link to a node of this process. Clones are handles to the same node.
#[derive(Clone, Debug)]
pub struct LocalLink(Arc<Instance>);

impl LocalLink {
    pub(crate) fn new(instance: Arc<Instance>) -> Self {
        Self(instance)
    }

    /// What tells the node's process from any other of its name.
    pub fn instance(&self) -> InstanceId {
        self.0.identity.instance
    }

    /// Answers a request as the node does over any other link. It blocks while it reads a disk, and
    /// writes to none.
    pub fn call(&self, request: Request) -> Reply {
        if let Request::Get { chunk, unit, .. } = request
            && let Some((unit, checksum)) = on_disk::get(&self.0.service.store(), chunk, unit)
            && let Ok(bytes) = unit.read_blocking()
        {
            return Reply::Done {
                bytes: bytes.into(),
                checksum,
            };
        }
        self.0.service.answer(clock::now(), request)
    }
}
