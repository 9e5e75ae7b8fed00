//! Asks the leader about the [backlog](infinicache_wire::write_back) of a write-back bucket.

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_wire::{
    control::ControlCommand,
    write_back::{BacklogReply, BacklogRequest},
};

use crate::{error_reply::is_unknown_command, leader_client::LeaderClient};

impl LeaderClient {
    /// Sends `request` for `key`. A leader that is too old to have backlogs declines it.
    ///
    /// # Errors
    ///
    /// Fails if the request does. A delete or a decision may or may not have taken effect.
    pub async fn backlog(
        &self,
        key: &Bytes,
        request: BacklogRequest,
    ) -> Result<BacklogReply, Error> {
        let key = key.clone();
        match self
            .control()
            .query(&ControlCommand::Backlog { key, request })
            .await
        {
            Err(error) if is_unknown_command(&error) => Ok(BacklogReply::Declined),
            reply => reply,
        }
    }
}
