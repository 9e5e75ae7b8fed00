//! Lists and frees [what is cached](infinicache_wire::contents).

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_wire::{
    contents::{Contents, ContentsRequest, Evicted},
    control::ControlCommand,
};

use crate::{error_reply::explain_unknown_command, leader_client::LeaderClient};

impl LeaderClient {
    /// Describes what is cached of `name`, as far as the user may read it.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`] if the leader is too old.
    pub async fn contents(&self, name: Bytes, request: ContentsRequest) -> Result<Contents, Error> {
        let command = ControlCommand::Cached(name, Box::new(request));
        let reply = self.control().query(&command).await;
        reply.map_err(|error| explain_unknown_command(error, "list what is cached"))
    }

    /// Drops what is cached of `name`, unless it is pinned or cannot be fetched again.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`] if the leader is too old, or the user may not evict models.
    pub async fn evict(&self, name: Bytes, request: ContentsRequest) -> Result<Evicted, Error> {
        let command = ControlCommand::Evict(name, Box::new(request));
        let reply = self.control().query(&command).await;
        reply.map_err(|error| explain_unknown_command(error, "evict by name"))
    }
}
