//! Chooses the addresses of the proxies of a local cache, and creates their witness.

use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    process,
    time::Duration,
};

use anyhow::{Context, Result};
use infinicache_platform::witness::{BacklogMark, Electorate, FileWitness, Record, Witness};
use infinicache_wire::{RunId, ViewId};

use super::own_address::reachable;
use crate::port::Port;

/// The distance between the ports of consecutive proxies, if those ports are free.
const STEP: u16 = 10;

/// The addresses of one proxy.
#[derive(Clone, Debug)]
pub(super) struct Replica {
    /// The address for Redis clients.
    pub(super) redis: SocketAddr,
    /// The address for TLS clients, if TLS is enabled.
    pub(super) tls: Option<SocketAddr>,
    /// The address at which S3 clients reach only this proxy, if there are buckets.
    pub(super) s3: Option<SocketAddr>,
    /// The address at which mirror clients reach only this proxy, if there are mirrors.
    pub(super) mirror: Option<SocketAddr>,
    /// The address for health checks and metrics.
    pub(super) admin: SocketAddr,
    /// The address for the other replicas.
    pub(super) peer: SocketAddr,
    /// The address that nodes connect to while this proxy is the leader.
    pub(super) nodes: SocketAddr,
}

/// All proxies.
#[derive(Debug)]
pub(super) struct Replicas {
    pub(super) all: Vec<Replica>,
    /// The directory of the witness file, if there are several proxies.
    directory: Option<PathBuf>,
    /// Keeps the chosen ports from being assigned to others while a proxy starts or restarts.
    _reserved: Vec<Port>,
}

impl Replicas {
    /// Chooses the ports of `count` proxies, of which the first is at `redis`, `tls` and `admin`.
    /// All proxies have the `http` addresses of S3 and the mirrors in common.
    ///
    /// # Errors
    ///
    /// If no port is free, or the witness cannot be written.
    pub(super) async fn plan(
        count: usize,
        redis: SocketAddr,
        tls: Option<SocketAddr>,
        admin: SocketAddr,
        http: [Option<SocketAddr>; 2],
    ) -> Result<Self> {
        let mut ports = PortChoice {
            first: [Some(redis), tls, Some(admin)]
                .into_iter()
                .chain(http)
                .flatten()
                .collect(),
            held: Vec::new(),
        };
        // A follower looks for the leader's Redis port at the IP address of its peer port.
        let peer_ip = reachable(redis).ip();
        // Client ports come first, so that they get their usual numbers if two series overlap.
        let redis = ports.series(redis, count)?;
        let tls = tls.map(|first| ports.series(first, count)).transpose()?;
        let admin = ports.series(admin, count)?;
        let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let [s3, mirror] = http.map(|common| {
            let mut own = ports.series(common?, count);
            if count > 1 {
                own = own.and_then(|own| Ok([&[ports.take(any)?], &own[1..]].concat()));
            }
            Some(own)
        });
        let (s3, mirror) = (s3.transpose()?, mirror.transpose()?);
        let mut all = Vec::new();
        for number in 0..count {
            all.push(Replica {
                redis: redis[number],
                tls: tls.as_ref().map(|tls| tls[number]),
                s3: s3.as_ref().map(|s3| s3[number]),
                mirror: mirror.as_ref().map(|mirror| mirror[number]),
                admin: admin[number],
                peer: ports.take((peer_ip, 0).into())?,
                nodes: ports.take(any)?,
            });
        }
        let directory = if count > 1 {
            Some(create_witness().await?)
        } else {
            None
        };
        Ok(Self {
            all,
            directory,
            _reserved: ports.held,
        })
    }

    /// Returns the variables that configure the proxy `of` as a replica; none for a single proxy.
    pub(super) fn variables(&self, of: &Replica) -> Vec<(&'static str, String)> {
        let Some(directory) = &self.directory else {
            return Vec::new();
        };
        let peers: Vec<String> = self.all.iter().map(|it| it.peer.to_string()).collect();
        // Nodes connect to the proxy that wakes them, and try the others if it is down.
        let others = self.all.iter().map(|it| it.nodes);
        let others = others.filter(|it| *it != of.nodes);
        let advertised = [of.nodes].into_iter().chain(others);
        let advertised: Vec<String> = advertised.map(|it| it.to_string()).collect();
        vec![
            ("INFINICACHE_NODE_LISTEN", of.nodes.to_string()),
            ("INFINICACHE_ADVERTISE", advertised.join(",")),
            ("INFINICACHE_PEERS", peers.join(",")),
            ("INFINICACHE_PEER_LISTEN", of.peer.to_string()),
            (
                "INFINICACHE_WITNESS",
                format!("file:{}", file(directory).display()),
            ),
        ]
    }
}

/// Chooses free ports, none of them twice.
struct PortChoice {
    /// The addresses of the first proxy, which the user has chosen.
    first: Vec<SocketAddr>,
    held: Vec<Port>,
}

impl PortChoice {
    /// Returns `count` addresses: `first`, and others in steps of [`STEP`] where those are free.
    fn series(&mut self, first: SocketAddr, count: usize) -> io::Result<Vec<SocketAddr>> {
        let address = |number: u16| {
            if first.port() == 0 {
                return self.take(first);
            } else if number == 0 {
                return Ok(first);
            }
            let port = first.port().checked_add(STEP * number).unwrap_or(0);
            self.take(SocketAddr::new(first.ip(), port))
        };
        (0..count as u16).map(address).collect()
    }

    /// Returns `wanted` if it is free, or else the same address with any free port.
    fn take(&mut self, mut wanted: SocketAddr) -> io::Result<SocketAddr> {
        let is_held = self.held.iter().any(|it| it.address() == wanted);
        if is_held || self.first.contains(&wanted) {
            wanted.set_port(0);
        }
        let bound = Port::reserve(wanted).or_else(|_| Port::reserve((wanted.ip(), 0).into()))?;
        let address = bound.address();
        self.held.push(bound);
        Ok(address)
    }
}

impl Drop for Replicas {
    fn drop(&mut self) {
        if let Some(directory) = &self.directory {
            // A leftover temporary directory is harmless.
            let _ = fs::remove_dir_all(directory);
        }
    }
}

fn file(directory: &std::path::Path) -> PathBuf {
    directory.join("leader")
}

/// Creates a witness that records an empty pool. Returns its directory.
async fn create_witness() -> Result<PathBuf> {
    let random = getrandom::u64().context("cannot generate a random directory name")?;
    let name = format!("infinicache-{}-{random:x}", process::id());
    let directory = std::env::temp_dir().join(name);
    fs::create_dir(&directory).with_context(|| format!("cannot create {}", directory.display()))?;
    let record = Record {
        epoch: 0,
        run: RunId(0),
        electorate: Electorate::Nobody,
        lease_ms: Duration::ZERO.as_millis() as u64,
        told_ms: 0,
        backlog: BacklogMark::Empty,
        min_view: ViewId::default(),
    };
    let witness = FileWitness::new(file(&directory));
    let written = witness.compare_and_swap(None, record).await;
    written.with_context(|| format!("cannot write to {}", directory.display()))?;
    Ok(directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn peers_are_set_only_with_several_proxies() {
        let [redis, admin] = ["127.0.0.1:1", "127.0.0.1:2"].map(|it| it.parse().unwrap());
        let one = Replicas::plan(1, redis, None, admin, [None; 2])
            .await
            .unwrap();
        assert_eq!(one.variables(&one.all[0]), []);

        let three = Replicas::plan(3, redis, None, admin, [None; 2])
            .await
            .unwrap();
        let of_second = three.variables(&three.all[1]);
        let peers = &of_second[2].1;
        assert!(
            three
                .all
                .iter()
                .all(|it| peers.contains(&it.peer.to_string()))
        );
        assert_eq!(three.all[0].redis, redis);
        let directory = three.directory.clone().unwrap();
        assert!(file(&directory).exists());
        drop(three);
        assert!(!directory.exists());
    }

    #[tokio::test]
    async fn overlapping_series_get_distinct_ports() {
        let [redis, tls, admin] = [26378, 26390, 26380].map(|it| (Ipv4Addr::LOCALHOST, it).into());
        let http = [26388, 26398].map(|it| Some((Ipv4Addr::LOCALHOST, it).into()));
        let three = Replicas::plan(3, redis, Some(tls), admin, http)
            .await
            .unwrap();
        let mut ports = std::collections::BTreeSet::from(http);
        for it in &three.all {
            ports.extend([it.redis, it.admin, it.peer, it.nodes].map(Some));
            ports.extend([it.tls, it.s3, it.mirror]);
        }
        assert_eq!(ports.len(), 23);
        assert_eq!(three.all[0].tls, Some(tls));
    }
}
