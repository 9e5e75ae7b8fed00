//! Where each proxy of a local cache is, and what they have in common.

use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::PathBuf,
    process,
    time::Duration,
};

use anyhow::{Context, Result};
use infinicache_wire::RunId;
use infinicache_witness::{Electorate, FileWitness, Record, Witness};

/// How far the ports of one proxy are from those of the next, if they are free.
const STEP: u16 = 10;

/// Where one proxy is.
#[derive(Clone, Debug)]
pub(super) struct Replica {
    /// Where it serves Redis clients.
    pub(super) redis: SocketAddr,
    /// Where its health and metrics are.
    pub(super) admin: SocketAddr,
    /// Where the others hear it.
    pub(super) peer: SocketAddr,
    /// Where nodes dial it while it leads.
    pub(super) nodes: SocketAddr,
}

/// All proxies.
#[derive(Debug)]
pub(super) struct Replicas {
    pub(super) all: Vec<Replica>,
    /// The folder of their witness, if there are several.
    folder: Option<PathBuf>,
}

impl Replicas {
    /// `count` proxies, of which the first is at `redis` and `admin`.
    ///
    /// # Errors
    ///
    /// If there are no ports, or the witness cannot be written.
    pub(super) async fn plan(count: usize, redis: SocketAddr, admin: SocketAddr) -> Result<Self> {
        let mut all: Vec<Replica> = Vec::new();
        // Held until all are chosen, so that no port is chosen twice.
        let mut held = Vec::new();
        for number in 0..count as u16 {
            let mut near = |first: SocketAddr| {
                if number == 0 {
                    return Ok(first);
                }
                let port = first.port().checked_add(STEP * number).unwrap_or(0);
                let wanted = SocketAddr::new(first.ip(), port);
                let bound = TcpListener::bind(wanted);
                let bound = bound.or_else(|_| TcpListener::bind((first.ip(), 0)))?;
                let address = bound.local_addr()?;
                held.push(bound);
                io::Result::Ok(address)
            };
            let (redis, admin) = (near(redis)?, near(admin)?);
            let mut free = || {
                let bound = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
                let address = bound.local_addr()?;
                held.push(bound);
                io::Result::Ok(address)
            };
            let (peer, nodes) = (free()?, free()?);
            all.push(Replica {
                redis,
                admin,
                peer,
                nodes,
            });
        }
        let folder = if count > 1 {
            Some(begin_witness().await?)
        } else {
            None
        };
        Ok(Self { all, folder })
    }

    /// The variables that make a proxy one of several; none if it is the only one.
    pub(super) fn variables(&self, of: &Replica) -> Vec<(&'static str, String)> {
        let Some(folder) = &self.folder else {
            return Vec::new();
        };
        let peers: Vec<String> = self.all.iter().map(|it| it.peer.to_string()).collect();
        // Nodes dial the one that wakes them, and find the next one if it is gone.
        let others = self.all.iter().map(|it| it.nodes);
        let others = others.filter(|it| *it != of.nodes);
        let dialled = [of.nodes].into_iter().chain(others);
        let dialled: Vec<String> = dialled.map(|it| it.to_string()).collect();
        vec![
            ("INFINICACHE_NODE_LISTEN", of.nodes.to_string()),
            ("INFINICACHE_ADVERTISE", dialled.join(",")),
            ("INFINICACHE_PEERS", peers.join(",")),
            ("INFINICACHE_PEER_LISTEN", of.peer.to_string()),
            (
                "INFINICACHE_WITNESS",
                format!("file:{}", file(folder).display()),
            ),
        ]
    }
}

impl Drop for Replicas {
    fn drop(&mut self) {
        if let Some(folder) = &self.folder {
            // What is left in the folder of temporary files does no harm.
            let _ = fs::remove_dir_all(folder);
        }
    }
}

fn file(folder: &std::path::Path) -> PathBuf {
    folder.join("leader")
}

/// Makes a witness that says that there is nothing yet.
async fn begin_witness() -> Result<PathBuf> {
    let random = getrandom::u64().context("no randomness for a name")?;
    let name = format!("infinicache-{}-{random:x}", process::id());
    let folder = std::env::temp_dir().join(name);
    fs::create_dir(&folder).with_context(|| format!("cannot make {}", folder.display()))?;
    let record = Record {
        epoch: 0,
        run: RunId(0),
        electorate: Electorate::Nobody,
        lease_ms: Duration::ZERO.as_millis() as u64,
        told_ms: 0,
    };
    let witness = FileWitness::new(file(&folder));
    let written = witness.compare_and_swap(None, record).await;
    written.with_context(|| format!("cannot write to {}", folder.display()))?;
    Ok(folder)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_proxy_alone_hears_of_no_others_and_several_of_all() {
        let [redis, admin] = ["127.0.0.1:1", "127.0.0.1:2"].map(|it| it.parse().unwrap());
        let one = Replicas::plan(1, redis, admin).await.unwrap();
        assert_eq!(one.variables(&one.all[0]), []);

        let three = Replicas::plan(3, redis, admin).await.unwrap();
        let of_second = three.variables(&three.all[1]);
        let peers = &of_second[2].1;
        assert!(
            three
                .all
                .iter()
                .all(|it| peers.contains(&it.peer.to_string()))
        );
        assert_eq!(three.all[0].redis, redis);
        let folder = three.folder.clone().unwrap();
        assert!(file(&folder).exists());
        drop(three);
        assert!(!folder.exists());
    }
}
