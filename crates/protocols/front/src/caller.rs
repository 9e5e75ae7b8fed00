//! Who has connected, as far as the connection tells.

use std::net::SocketAddr;

use infinicache_host::watch;

/// A client, or another front.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    /// Where it has connected from.
    pub(crate) peer: String,
    /// Where it has reached this process.
    pub(crate) local: SocketAddr,
    /// For a TLS client: the TLS port of the leader, if that is known.
    pub(crate) leader_tls_port: Option<watch::Receiver<Option<u16>>>,
    /// The user that its certificate names.
    pub(crate) user: Option<String>,
}

impl Caller {
    /// Where it reaches a proxy that this process reaches at `leader`.
    pub(crate) fn leader_at(&self, leader: &str) -> String {
        let Ok(mut leader) = leader.parse::<SocketAddr>() else {
            return leader.to_owned();
        };
        if leader.ip().is_loopback() {
            // It is on this machine.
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
    fn a_leader_is_told_by_an_address_at_which_the_caller_reaches_it() {
        let caller = |tls: Option<Option<u16>>| Caller {
            peer: "10.0.0.9:1".into(),
            local: ([10, 0, 0, 7], 6390).into(),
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
