//! Addresses and identity of a connected client.

use std::net::SocketAddr;

use infinicache_host::watch;
use infinicache_wire::ports::Ports;

/// A connected client, which may be another front.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    /// The client's remote address.
    pub(crate) peer: String,
    /// The local address that the client connected to.
    pub(crate) local: SocketAddr,
    /// The ports of the process that it has connected to.
    pub(crate) ports: Ports,
    /// The leader's TLS port, if known. `None` for a plaintext client.
    pub(crate) leader_tls_port: Option<watch::Receiver<Option<u16>>>,
    /// The user named by the client certificate.
    pub(crate) user: Option<String>,
}

impl Caller {
    /// Translates the address at which this process reaches the leader into one for the client.
    pub(crate) fn leader_at(&self, leader: &str) -> String {
        let Ok(mut leader) = leader.parse::<SocketAddr>() else {
            return leader.to_owned();
        };
        if leader.ip().is_loopback() {
            // The leader is on this machine, but the client may not be.
            leader.set_ip(self.local.ip());
        }
        if let Some(port) = &self.leader_tls_port {
            // Proxies reach each other on the plain port. A leader of version 0.1 does not announce
            // its TLS port; on Kubernetes it is the same as ours.
            leader.set_port(port.borrow().unwrap_or(self.local.port()));
        }
        leader.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_address_is_translated_for_the_caller() {
        let caller = |tls: Option<Option<u16>>| Caller {
            peer: "10.0.0.9:1".into(),
            local: ([10, 0, 0, 7], 6390).into(),
            ports: Ports::default(),
            leader_tls_port: tls.map(|port| watch::channel(port).1),
            user: None,
        };
        for (tls, leader, expected) in [
            (None, "10.0.0.8:6379", "10.0.0.8:6379"),
            (None, "127.0.0.1:6379", "10.0.0.7:6379"),
            (Some(None), "10.0.0.8:6379", "10.0.0.8:6390"),
            (Some(Some(6400)), "127.0.0.1:6388", "10.0.0.7:6400"),
        ] {
            assert_eq!(caller(tls).leader_at(leader), expected);
        }
    }
}
