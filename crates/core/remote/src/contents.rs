//! Lists and frees [what is cached](infinicache_wire::contents).

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_wire::{
    contents::{Contents, ContentsRequest, Evicted},
    control::{Capability, ControlCommand},
};

use crate::leader_client::LeaderClient;

impl LeaderClient {
    /// Describes what is cached of `name`, as far as the user may read it.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`] if the leader is too old.
    pub async fn contents(&self, name: Bytes, request: ContentsRequest) -> Result<Contents, Error> {
        let command = ControlCommand::Cached(name, Box::new(request));
        self.require(
            Capability::Contents,
            "list what is cached",
            self.control().query(&command),
        )
        .await
    }

    /// Drops what is cached of `name`, unless it is pinned or cannot be fetched again.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`] if the leader is too old, or the user may not evict models.
    pub async fn evict(&self, name: Bytes, request: ContentsRequest) -> Result<Evicted, Error> {
        let command = ControlCommand::Evict(name, Box::new(request));
        self.require(
            Capability::Contents,
            "evict by name",
            self.control().query(&command),
        )
        .await
    }
}
