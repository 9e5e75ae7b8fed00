//! Asks the leader about the [backlog](infinicache_wire::write_back) of a write-back bucket.

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_wire::{
    Version,
    control::ControlCommand,
    write_back::{BacklogReply, BacklogRequest, Claim, Hold, Purpose},
};

use crate::{
    error_reply::{is_syntax_error, is_unknown_command, leader_too_old},
    leader_client::LeaderClient,
};

impl LeaderClient {
    /// Reserves room in the backlog of `key`. A leader without reservations only checks for room.
    ///
    /// # Errors
    ///
    /// Fails if the request does.
    pub async fn reserve_backlog(&self, key: &Bytes, claim: Claim) -> Result<BacklogReply, Error> {
        match self.backlog(key, BacklogRequest::Reserve(claim)).await {
            Err(error) if is_syntax_error(&error) => {}
            reply => return reply,
        }
        let request = match claim.purpose {
            Purpose::Through => return Ok(BacklogReply::Declined),
            Purpose::Part(_) => BacklogRequest::AdmitPart(claim.size),
            Purpose::Object | Purpose::Completion(_) => BacklogRequest::Admit(claim.size),
        };
        self.backlog(key, request).await
    }

    /// Makes or renews `claim` on `key`, which was last confirmed at `since`. Returns `None` if the leader
    /// has no backlog for the key, or is too old to confirm claims.
    ///
    /// # Errors
    ///
    /// Fails if the request does.
    pub async fn hold_key(
        &self,
        key: &Bytes,
        claim: Claim,
        since: Option<Version>,
    ) -> Result<Option<Hold>, Error> {
        let request = BacklogRequest::Hold {
            id: claim.id,
            since,
        };
        match self.backlog(key, request).await {
            Ok(BacklogReply::Held(hold)) => Ok(Some(hold)),
            Err(error) if is_syntax_error(&error) => {
                self.reserve_backlog(key, claim).await.map(|_| None)
            }
            reply => reply.map(|_| None),
        }
    }

    /// Queues a delete that needs no order among its like. An older leader queues an ordinary one.
    ///
    /// # Errors
    ///
    /// See [`Self::backlog`].
    pub async fn delete_unordered(
        &self,
        key: &Bytes,
        version: Option<Version>,
    ) -> Result<BacklogReply, Error> {
        match self
            .backlog(key, BacklogRequest::DeleteUnordered(version))
            .await
        {
            Err(error) if is_syntax_error(&error) => {
                self.backlog(key, BacklogRequest::Delete(version)).await
            }
            reply => reply,
        }
    }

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
        let is_about_single_writes = matches!(
            request,
            BacklogRequest::List { .. } | BacklogRequest::GiveUp { .. }
        );
        match self
            .control()
            .query(&ControlCommand::Backlog { key, request })
            .await
        {
            Err(error) if is_unknown_command(&error) => Ok(BacklogReply::Declined),
            Err(error) if is_about_single_writes && is_syntax_error(&error) => {
                Err(leader_too_old("list or give up single writes"))
            }
            reply => reply,
        }
    }
}
