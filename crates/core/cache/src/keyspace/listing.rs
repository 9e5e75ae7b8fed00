//! Lists keys in byte order.

use futures_util::FutureExt;
use infinicache_pages::PageError;
use infinicache_wire::listing::{ListPage, ListRequest};

use super::Keyspace;
use crate::metadata::catalog::listing::Listing;

impl Keyspace {
    /// Returns a page of keys. It reflects every change that was acknowledged before the call.
    /// If the prefix has an origin that can be listed, the keys are the origin's.
    ///
    /// # Errors
    ///
    /// Fails if that origin does.
    ///
    /// # Cancellation
    ///
    /// Cancelling this call is safe. A later call continues to index the prefix.
    pub async fn list_keys(&self, request: &ListRequest) -> Result<ListPage, PageError> {
        match self
            .cache
            .metadata()
            .backlogs
            .of(&self.keys.encode(&request.prefix))
        {
            Some(backlog) => self.list_merged(&backlog, request).boxed().await,
            None => self.list_flushed(request).await,
        }
    }

    /// Like [`Self::list_keys`], but ignores unflushed writes.
    pub(super) async fn list_flushed(&self, request: &ListRequest) -> Result<ListPage, PageError> {
        match self.list_origin_page(request).await? {
            Some(page) => Ok(page),
            None => Ok(self.list_catalog(request).await),
        }
    }

    /// Like [`Self::list_keys`], but never asks an origin.
    pub async fn list_catalog(&self, request: &ListRequest) -> ListPage {
        let (metadata, mut listing) = (self.cache.metadata(), Listing::new(&self.keys, request));
        loop {
            metadata.catalog.advance(&mut listing, metadata.now_ms());
            if listing.is_complete() {
                return listing.finish();
            }
            // Other clients and heartbeats share this thread.
            tokio::task::yield_now().await;
        }
    }
}
