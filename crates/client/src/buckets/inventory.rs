//! Lists and frees what is cached, through the S3 port.

use bytes::Bytes;
use http::Method;
use infinicache_wire::contents::{CACHED_PARAMETER, EVICT_PARAMETER, Scope};
use serde::de::DeserializeOwned;

use super::{handle::BucketClient, request::Request};
use crate::{
    error::{Error, ErrorKind},
    inventory::{Eviction, Inventory, select, select_to_evict},
};

impl BucketClient {
    /// Like [`Client::cached`](crate::Client::cached), for the public models and the buckets that the access key
    /// may read.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::InvalidInput`] if `name` is a malformed URL, or the cache is too old.
    pub async fn cached(&self, name: &str) -> Result<Inventory, Error> {
        let selection = select(name.as_bytes())?;
        let reply = self.ask(Method::GET, CACHED_PARAMETER, selection).await?;
        Ok(Inventory::from_wire(vec![reply]))
    }

    /// Like [`Client::cached_object`](crate::Client::cached_object), for `BUCKET/KEY`.
    ///
    /// # Errors
    ///
    /// As for [`Self::cached`].
    pub async fn cached_object(&self, key: &str) -> Result<Inventory, Error> {
        let selection = (key.to_owned().into(), Scope::Key);
        let reply = self.ask(Method::GET, CACHED_PARAMETER, selection).await?;
        Ok(Inventory::from_wire(vec![reply]))
    }

    /// Like [`Client::evict`](crate::Client::evict).
    ///
    /// # Errors
    ///
    /// As for [`Self::cached`]. Returns [`ErrorKind::Unauthorized`] unless the access key may write to the bucket,
    /// or to all buckets for a model.
    pub async fn evict(&self, name: &str) -> Result<Eviction, Error> {
        let selection = select_to_evict(name.as_bytes())?;
        let reply = self.ask(Method::POST, EVICT_PARAMETER, selection).await?;
        Ok(Eviction::from_wire(&[reply]))
    }

    async fn ask<T: DeserializeOwned>(
        &self,
        method: Method,
        operation: &'static str,
        (name, scope): (Bytes, Scope),
    ) -> Result<T, Error> {
        let request = Request::new(method, "/")
            .parameter(operation, "")
            .parameter("name", String::from_utf8_lossy(&name))
            .parameter("scope", scope.to_text());
        // Repeating an eviction does no harm.
        let (_, body) =
            self.gateways
                .query(&request)
                .await
                .map_err(|error| match error.kind() {
                    ErrorKind::InvalidInput => error.context(format_args!(
                        "the cache may be too old to list or evict by name"
                    )),
                    _ => error,
                })?;
        serde_json::from_slice(&body)
            .map_err(|_| Error::invalid_response("it does not describe what is cached"))
    }
}
