//! Lists and frees what is cached, through the Redis port.

use bytes::Bytes;
use futures_util::future::try_join_all;
use infinicache_wire::contents::Scope;

#[cfg(doc)]
use crate::error::ErrorKind;
use crate::{
    error::Error,
    handle::Client,
    inventory::{Eviction, Inventory, select, select_to_evict},
};

impl Client {
    /// Lists what is cached of a model, a directory or a key, one level deep. The empty `name` lists the
    /// models and top-level prefixes, and `hf://` or `oci://` all that have this scheme.
    ///
    /// It never asks an origin, and does not count as a read. It leaves out the keys that the user may not read,
    /// and names no gated or private model.
    ///
    /// ```
    /// # infinicache_local::run(async |address| {
    /// # let client = infinicache_client::Client::connect([address]).await?;
    /// client.put("notes/today", "hello").await?;
    /// let inventory = client.cached("").await?;
    /// assert_eq!(inventory.entries[0].name, "notes/");
    /// assert_eq!(inventory.total.only_copy_bytes, 5);
    /// # Ok::<_, infinicache_client::Error>(()) }).unwrap();
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::InvalidInput`] if `name` is a malformed URL, or the cache is too old.
    pub async fn cached(&self, name: impl AsRef<[u8]>) -> Result<Inventory, Error> {
        let (name, scope) = select(name.as_ref())?;
        let proxies = self.proxies().all().iter();
        let requests =
            Vec::from_iter(proxies.map(|proxy| proxy.contents(name.clone(), scope.clone().into())));
        let replies = try_join_all(requests).await;
        Ok(Inventory::from_wire(replies.map_err(Error::from_engine)?))
    }

    /// Like [`Self::cached`], but only for the plain key `key`. It takes the same time in a cache of any size.
    /// There is no entry if the cache does not know the key, and one without objects for an unflushed delete.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::InvalidInput`] if the cache is too old.
    pub async fn cached_object(&self, key: impl AsRef<[u8]>) -> Result<Inventory, Error> {
        let key = Bytes::copy_from_slice(key.as_ref());
        let reply = self
            .proxy(&key)
            .contents(key.clone(), Scope::Key.into())
            .await;
        Ok(Inventory::from_wire(vec![
            reply.map_err(Error::from_engine)?,
        ]))
    }

    /// Drops a model, a directory or a key from the cache, and leaves its origin alone. A model goes with
    /// all its revisions, and a value that has a backup is parked.
    ///
    /// What is pinned, unflushed or the only copy of a value stays. That is no error: see [`Eviction::left`].
    ///
    /// # Errors
    ///
    /// As for [`Self::cached`], and if `name` is empty. Returns [`ErrorKind::Unauthorized`] unless the user may
    /// delete the name's keys, or all keys for a model.
    pub async fn evict(&self, name: impl AsRef<[u8]>) -> Result<Eviction, Error> {
        let (name, scope) = select_to_evict(name.as_ref())?;
        let proxies = self.proxies().all().iter();
        let requests =
            Vec::from_iter(proxies.map(|proxy| proxy.evict(name.clone(), scope.clone().into())));
        let replies = try_join_all(requests).await;
        Ok(Eviction::from_wire(&replies.map_err(Error::from_engine)?))
    }
}
