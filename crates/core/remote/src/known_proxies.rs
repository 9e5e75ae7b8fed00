//! Remembers the proxies of a cache, as reported by its leader. This does no I/O.

use std::net::{IpAddr, SocketAddr};

use infinicache_wire::control::{PoolStatus, ProxyRole, ProxyStatus};

/// The maximum number of proxies to remember.
const MAX_PROXIES: usize = 16;

/// The last known leader and replicas of one cache.
#[derive(Debug, Default)]
pub(crate) struct KnownProxies {
    /// The leader's epoch, or `None` if no proxy has replied yet.
    epoch: Option<u64>,
    proxies: Vec<KnownProxy>,
}

#[derive(Debug)]
struct KnownProxy {
    id: String,
    /// The `host:port` on which it serves clients.
    address: String,
    /// Its role, or `None` if the leader has lost contact with it.
    role: Option<ProxyRole>,
}

impl KnownProxies {
    /// Records the `status` that the proxy at `source` returned. Returns true if the leader has
    /// changed or a proxy has failed, so that existing connections may never reply.
    pub(crate) fn update(&mut self, status: &PoolStatus, source: &str, is_tls: bool) -> bool {
        let known = |proxy: &ProxyStatus| {
            Some(KnownProxy {
                id: proxy.id.clone()?,
                address: client_address(proxy, source, is_tls)?,
                role: Some(proxy.role),
            })
        };
        let listed = status.proxies.iter().filter_map(known).collect();
        let before = std::mem::replace(&mut self.proxies, listed);
        let mut is_changed = self.epoch.replace(status.epoch) != Some(status.epoch);
        if !is_changed {
            for old in before {
                let is_listed = self.proxies.iter().any(|it| it.id == old.id);
                is_changed |= !is_listed && old.role.is_some();
                // A leader that is cut off lists only itself, just when the others are needed.
                if self.proxies.iter().all(|it| it.address != old.address) {
                    self.proxies.push(KnownProxy { role: None, ..old });
                }
            }
        }
        self.proxies.truncate(MAX_PROXIES);
        is_changed
    }

    /// Returns whether `status` describes this cache. The address of a proxy that has exited may be
    /// reused by a proxy of another cache.
    pub(crate) fn is_same_cache(&self, status: &PoolStatus) -> bool {
        let mut ids = status.proxies.iter().filter_map(|it| it.id.as_ref());
        self.epoch == Some(status.epoch)
            || ids.any(|id| self.proxies.iter().any(|known| known.id == *id))
    }

    /// Returns whether any proxy has ever replied.
    pub(crate) fn is_reached(&self) -> bool {
        self.epoch.is_some()
    }

    /// Returns the client addresses of the replicas. There are none if the cache has one proxy.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = &str> {
        self.proxies.iter().map(|it| it.address.as_str())
    }

    /// Returns the client address of the leader.
    pub(crate) fn leader(&self) -> Option<&str> {
        let mut proxies = self.proxies.iter();
        let leader = proxies.find(|it| it.role == Some(ProxyRole::Leader))?;
        Some(&leader.address)
    }
}

/// Returns the address at which a client that reaches `source` can reach `proxy`.
fn client_address(proxy: &ProxyStatus, source: &str, is_tls: bool) -> Option<String> {
    let port = if is_tls {
        proxy.tls_port?
    } else {
        proxy.redis_port?
    };
    let ip = proxy.address.parse::<SocketAddr>().ok()?.ip();
    let (host, _) = source.rsplit_once(':')?;
    let source_ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    let is_local = source_ip.is_ok_and(|ip| ip.is_loopback());
    // Such an address means the machine of `source`, which may not be the client's.
    if ip.is_unspecified() || ip.is_loopback() && !is_local {
        return Some(format!("{host}:{port}"));
    }
    Some(SocketAddr::new(ip, port).to_string())
}

#[cfg(test)]
mod tests {
    use infinicache_wire::control::FailoverCounts;

    use super::*;

    /// Returns a status with proxies of the given IDs and IP addresses. The first one leads.
    fn status(epoch: u64, proxies: &[(&str, &str)]) -> PoolStatus {
        let proxy = |(at, (id, ip)): (usize, &(&str, &str))| ProxyStatus {
            address: format!("{ip}:7000"),
            role: [ProxyRole::Leader, ProxyRole::Follower][at.min(1)],
            is_draining: false,
            counts: FailoverCounts::default(),
            id: Some((*id).into()),
            redis_port: Some(1),
            tls_port: Some(2),
        };
        PoolStatus {
            epoch,
            data: 2,
            parity: 1,
            max_object_bytes: 1,
            nodes: Vec::new(),
            proxies: proxies.iter().enumerate().map(proxy).collect(),
        }
    }

    const A: (&str, &str) = ("a", "10.0.0.1");
    const B: (&str, &str) = ("b", "10.0.0.2");

    #[test]
    fn new_leader_and_failed_proxy_are_reported_once() {
        let mut known = KnownProxies::default();
        for (epoch, proxies, is_changed, addresses) in [
            (1, &[A][..], true, 1),
            (1, &[A, B], false, 2),
            (1, &[A], true, 2),
            (1, &[A], false, 2),
            (2, &[B], true, 1),
        ] {
            let changed = known.update(&status(epoch, proxies), "cache:1", false);
            assert_eq!(
                (changed, known.addresses().count()),
                (is_changed, addresses)
            );
        }
        assert_eq!(known.leader(), Some("10.0.0.2:1"));
    }

    #[test]
    fn other_cache_at_a_known_address_is_detected() {
        let mut known = KnownProxies::default();
        known.update(&status(1, &[A, B]), "cache:1", false);
        assert!(known.is_same_cache(&status(2, &[B])));
        assert!(!known.is_same_cache(&status(2, &[("other", B.1)])));
        assert!(!known.is_same_cache(&status(2, &[])));
    }

    #[test]
    fn local_addresses_are_relative_to_the_source() {
        for (ip, source, is_tls, expected) in [
            ("127.0.0.2", "127.0.0.1:9", false, "127.0.0.2:1"),
            ("127.0.0.1", "cache:9", false, "cache:1"),
            ("0.0.0.0", "[::1]:9", true, "[::1]:2"),
            ("[fd00::1]", "cache:9", true, "[fd00::1]:2"),
        ] {
            let proxy = &status(1, &[("a", ip)]).proxies[0];
            assert_eq!(client_address(proxy, source, is_tls).unwrap(), expected);
        }
    }
}
