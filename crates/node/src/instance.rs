//! State shared by all connections of a node process: its identity, store and shutdown signals.

use infinicache_host::watch;
use infinicache_socket::link::LinkServer;
use infinicache_wire::{InstanceId, LinkEncryption, Secret};
use tokio_util::sync::CancellationToken;

use crate::{link_memory::LinkMemory, service::Service, session_timer::SessionTimer};

/// The node's identity, which it presents in every hello.
#[derive(Debug)]
pub(crate) struct Identity {
    pub(crate) name: String,
    pub(crate) instance: InstanceId,
    pub(crate) pod: String,
    pub(crate) host: String,
    pub(crate) zone: String,
    pub(crate) secret: Secret,
}

/// Signals for the two phases of shutdown.
#[derive(Clone, Debug, Default)]
pub(crate) struct Exit {
    /// Cancelled when the drain starts. Links send `Bye` but continue to serve requests.
    pub(crate) announced: CancellationToken,
    /// Cancelled when the node exits. Links flush their replies and close.
    pub(crate) now: CancellationToken,
}

/// One process of a node.
#[derive(Debug)]
pub(crate) struct Instance {
    pub(crate) identity: Identity,
    pub(crate) service: Service,
    pub(crate) link_memory: LinkMemory,
    pub(crate) exit: Exit,
    pub(crate) session_timer: SessionTimer,
    /// The server of encrypted direct links.
    pub(crate) links: LinkServer,
    /// The mode of the last proxy that welcomed the node.
    pub(crate) encrypt_links: watch::Sender<LinkEncryption>,
}

impl Instance {
    pub(crate) fn new(identity: Identity, service: Service) -> Self {
        let memory = service
            .disk
            .as_ref()
            .map_or(service.capacity(), |disk| disk.memory);
        Self {
            identity,
            service,
            link_memory: LinkMemory::new(memory),
            exit: Exit::default(),
            session_timer: SessionTimer::default(),
            links: LinkServer::default(),
            encrypt_links: watch::Sender::new(LinkEncryption::Off),
        }
    }

    /// Returns the bytes of memory that are free for new units.
    pub(crate) fn free_memory(&self) -> usize {
        if let Some(disk) = &self.service.disk {
            return disk.free_write_buffers();
        }
        let store = self.service.store();
        store.limits().capacity.saturating_sub(store.usage().used) as usize
    }
}
