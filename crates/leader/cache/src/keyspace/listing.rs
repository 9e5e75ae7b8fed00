//! Lists keys in byte order.

use infinicache_pages::PageError;
use infinicache_wire::listing::{ListPage, ListRequest};

use super::Keyspace;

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
        self.features
            .write_back
            .list(&self.objects, &self.keys, request)
            .await
    }

    /// Like [`Self::list_keys`], but never asks an origin.
    pub async fn list_catalog(&self, request: &ListRequest) -> ListPage {
        self.objects.list(&self.keys, request).await
    }
}
