//! Lists keys in byte order.

use infinicache_engine::Error;
use infinicache_wire::{
    control::{Capability, ControlCommand},
    listing::{ListPage, ListRequest},
};
use redis_protocol::resp2::types::BytesFrame;

use crate::{control::Repeat, error_reply::unexpected, leader_client::LeaderClient};

impl LeaderClient {
    /// Returns a page of keys. It reflects every write and delete that was acknowledged before the
    /// call, and any leader can continue the listing.
    ///
    /// The first listing of a prefix at a leader takes time proportional to the number of all keys.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`] if the user may not read all keys, or the leader is too old. If the
    /// keys are an origin's, also if that denies access, and [`Error::Unreachable`] if it is down.
    pub async fn list_keys(&self, request: &ListRequest) -> Result<ListPage, Error> {
        self.list(request, false)
            .await
            .inspect(|page| self.record_listing(page))
    }

    /// Like [`Self::list_keys`], but lists the keys in the cache even if they have an origin.
    ///
    /// # Errors
    ///
    /// See [`Self::list_keys`].
    pub async fn list_cached_keys(&self, request: &ListRequest) -> Result<ListPage, Error> {
        self.list(request, true).await
    }

    async fn list(&self, request: &ListRequest, cached: bool) -> Result<ListPage, Error> {
        let request = Box::new(request.clone());
        let command = ControlCommand::Keys { request, cached }.encode();
        let listing = self.control().request(Repeat::Harmless, command);
        match self
            .require(Capability::OrderedKeys, "list keys in order", listing)
            .await?
        {
            BytesFrame::BulkString(page) => ListPage::decode(page)
                .ok_or_else(|| Error::Protocol("malformed page of keys".into())),
            other => Err(unexpected(&other)),
        }
    }
}
