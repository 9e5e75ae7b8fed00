//! Decides which connections of a process with the pool's secret are encrypted links.

use std::net::SocketAddr;

use infinicache_host::watch;
use infinicache_wire::LinkEncryption;

/// The encryption of connections to the plain ports of proxies.
#[derive(Clone, Debug, Default)]
pub struct PeerEncryption {
    /// The mode of this process.
    pub mode: LinkEncryption,
    /// The proxies whose signed status says that they do not encrypt, if this process tracks them.
    pub plain_proxies: Option<watch::Receiver<Vec<SocketAddr>>>,
}

impl PeerEncryption {
    /// Returns whether a connection to `proxy` must be encrypted. A failed handshake never changes
    /// that, because anyone on the network can cause one.
    pub(crate) fn applies_to(&self, proxy: &str) -> bool {
        match (self.mode, &self.plain_proxies) {
            (LinkEncryption::Off, _) => false,
            (LinkEncryption::Prefer, Some(plain)) => {
                !proxy.parse().is_ok_and(|it| plain.borrow().contains(&it))
            }
            _ => true,
        }
    }
}

impl From<LinkEncryption> for PeerEncryption {
    fn from(mode: LinkEncryption) -> Self {
        Self {
            mode,
            plain_proxies: None,
        }
    }
}
