//! What is known of a value, and where its chunks are.

use std::time::SystemTime;

use infinicache_engine::{Error, Holders};
use infinicache_erasure::Code;
use infinicache_wire::{
    MemberId, Version, WriteId,
    control::{Located, NodeState, NodeStatus, PoolStatus},
};

use crate::{
    proxies::ProxySet,
    proxy::{LocatedValue, Proxy},
};

/// A value, as its proxy knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stat {
    /// Its length in bytes.
    pub size: u64,
    /// How it is cut: `10+2`, say.
    pub code: Code,
    /// Its version.
    pub version: Version,
    /// The write that made it: nodes know it by this.
    pub write: WriteId,
    /// When it expires by the clock of this machine, if it does.
    pub expires_at: Option<SystemTime>,
    /// Its chunks, data before parity; none if it is parked.
    pub chunks: Vec<ChunkStat>,
}

impl Stat {
    /// How many chunks a member holds.
    pub fn chunks_held(&self) -> usize {
        self.chunks
            .iter()
            .filter(|chunk| chunk.member.is_some())
            .count()
    }
}

/// One chunk of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChunkStat {
    /// Which chunk.
    pub index: usize,
    /// Whether it is a parity chunk.
    pub is_parity: bool,
    /// Its length in bytes.
    pub bytes: u64,
    /// The member that holds it; none, if it is lost.
    pub member: Option<MemberId>,
    /// The name of the node that the member is.
    pub node: Option<String>,
    /// Where that node is in its life.
    pub state: Option<NodeState>,
    /// Whether it is late with its answers.
    pub is_slow: bool,
}

impl ProxySet {
    /// What is known of the value of `key`.
    ///
    /// # Errors
    ///
    /// [`Error::Miss`] if there is none.
    pub async fn stat(&self, key: impl AsRef<[u8]>) -> Result<Stat, Error> {
        let proxy = self.owner(key.as_ref());
        let found = proxy.peek(key.as_ref()).await?.ok_or(Error::Miss)?;
        let view = proxy.fetch_status().await?;
        let expires_at = found.expires_at();
        Ok(Stat {
            expires_at,
            ..stat(&found, found.located(), &view.nodes)
        })
    }
}

impl Proxy {
    /// Describes the chunks of `found`, using the cached pool status if it has all their members.
    ///
    /// The nodes' names and states are left out if the status cannot be fetched.
    pub async fn chunks(&self, found: &LocatedValue) -> Vec<ChunkStat> {
        let located = found.located();
        let has_members = |view: &PoolStatus| {
            let mut members = located.members.iter().filter(|member| member.is_some());
            members.all(|member| view.nodes.iter().any(|node| node.member == *member))
        };
        let view = match self.view() {
            Some(view) if has_members(&view) => Some(view),
            _ => self.fetch_status().await.ok(),
        };
        let nodes = view.as_ref().map_or(&[][..], |view| &view.nodes);
        stat(found, located, nodes).chunks
    }
}

fn stat(found: &impl Holders, located: &Located, nodes: &[NodeStatus]) -> Stat {
    let geometry = found.geometry();
    let chunk = |(index, member): (usize, &Option<MemberId>)| {
        let node = nodes
            .iter()
            .find(|node| member.is_some() && node.member == *member);
        ChunkStat {
            index,
            is_parity: index >= geometry.code().data(),
            bytes: geometry.chunk_len(index),
            member: *member,
            node: node.map(|node| node.name.clone()),
            state: node.map(|node| node.state),
            is_slow: node.is_some_and(|node| node.slow),
        }
    };
    Stat {
        size: located.size,
        code: geometry.code(),
        version: located.version,
        write: located.write,
        expires_at: None,
        chunks: located
            .members
            .iter()
            .enumerate()
            .filter(|_| !located.parked)
            .map(chunk)
            .collect(),
    }
}
