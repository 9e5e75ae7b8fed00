//! Asks the leader about the [backlog](infinicache_wire::write_back) of a write-back bucket.

use bytes::Bytes;
use infinicache_engine::{Error, Refusal};
use infinicache_host::boxed;
use infinicache_wire::{
    Version,
    control::{Capability, ControlCommand},
    write_back::{BacklogReply, BacklogRequest, Claim, Hold, OrderedBypass, Purpose},
};

use crate::{batch::Step, error_reply::document, leader_client::LeaderClient};

impl LeaderClient {
    /// Reserves room in the backlog of `key`. A leader without reservations only checks for room.
    ///
    /// # Errors
    ///
    /// Fails if the request does.
    pub async fn reserve_backlog(&self, key: &Bytes, claim: Claim) -> Result<BacklogReply, Error> {
        let reserving = self.backlog(key, BacklogRequest::Reserve(claim));
        if let Some(reply) = self.if_capable(Capability::Reservations, reserving).await? {
            return Ok(reply);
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
        match self
            .if_capable(Capability::Holds, self.backlog(key, request))
            .await?
        {
            Some(BacklogReply::Held(hold)) => Ok(Some(hold)),
            Some(_) => Ok(None),
            None => self.reserve_backlog(key, claim).await.map(|_| None),
        }
    }

    /// Asks whether a change of `key` at its origin may begin. An older leader considers only its backlog.
    ///
    /// # Errors
    ///
    /// Fails if the request does.
    pub async fn bypass_in_order(
        &self,
        key: &Bytes,
        bypass: OrderedBypass,
    ) -> Result<BacklogReply, Error> {
        let asking = self.backlog(key, BacklogRequest::BypassInOrder(bypass));
        if let Some(reply) = self.if_capable(Capability::OrderedBypasses, asking).await? {
            return Ok(reply);
        }
        let request = match bypass.before {
            Some(before) => BacklogRequest::BypassAfter(before),
            None => BacklogRequest::Bypass(bypass.reason),
        };
        self.backlog(key, request).await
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
        let deleting = self.backlog(key, BacklogRequest::DeleteUnordered(version));
        match self
            .if_capable(Capability::UnorderedDeletes, deleting)
            .await?
        {
            Some(reply) => Ok(reply),
            None => self.backlog(key, BacklogRequest::Delete(version)).await,
        }
    }

    /// Sends `request` for `key`. A leader that is too old to have backlogs declines it.
    ///
    /// # Errors
    ///
    /// Fails if the request does. A delete or a decision may or may not have taken effect.
    #[boxed]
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
        let asking = async {
            if self.lacks(Capability::Backlog) {
                return Ok(BacklogReply::Declined);
            }
            // Every write of a batch sends these.
            let is_shared = matches!(
                request,
                BacklogRequest::Reserve(_) | BacklogRequest::Acknowledge(_)
            );
            let command = ControlCommand::Backlog { key, request };
            let reply = if is_shared {
                let asking = self
                    .control()
                    .pipeline_in_batch(Step::Prepare, vec![command.encode()]);
                let reply = asking.await.swap_remove(0);
                reply.and_then(|(reply, _)| document(reply))
            } else {
                self.control().query(&command).await
            };
            // Not by `if_capable`: an unknown option must reach the callers that have a fallback for it.
            match reply {
                Err(Error::Refused(Refusal::UnknownCommand(_))) => Ok(BacklogReply::Declined),
                reply => reply,
            }
        };
        if is_about_single_writes {
            return self
                .require(
                    Capability::Decisions,
                    "list or give up single writes",
                    asking,
                )
                .await;
        }
        asking.await
    }
}
