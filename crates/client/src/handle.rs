//! The [`Client`] type, connection setup and single-key operations.

use std::time::Duration;

use infinicache_remote::{Address, LeaderClient, ProxySet};

#[cfg(doc)]
use crate::error::ErrorKind;
use crate::{error::Error, metadata::Metadata, options::ClientOptions};

/// A client for one cache, or for several that share the key space.
///
/// Clones share the same connections, and any number of tasks can use them concurrently.
///
/// With several caches, the client assigns each key to one proxy by consistent hashing. All clients
/// must therefore be configured with the same proxies, under the same names. An unreachable proxy
/// affects only its own keys.
///
/// Use [`put`](Self::put) to store a value, [`get`](Self::get) to read it into memory,
/// [`open`](Self::open) to stream it, and [`stat`](Self::stat) to read only its metadata.
///
/// # Failover
///
/// If a cache's leader fails, operations wait for the next one. A change is never applied twice: if
/// the client cannot find out whether it took effect, it returns [`ErrorKind::OutcomeUnknown`].
///
/// # Cancellation
///
/// Any future may be dropped at any time. A cancelled change to a key takes effect either
/// completely or not at all.
#[derive(Clone, Debug)]
pub struct Client {
    proxies: ProxySet,
    deadline: Duration,
    failover_wait: Duration,
}

impl Client {
    /// Connects to the proxies at `addresses` with the default [`ClientOptions`].
    ///
    /// An address is either `host:port` or a Redis URL,
    /// `redis://[user:password@]host:port[/database]`. Use `rediss://` for TLS.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::InvalidInput`] if `addresses` is empty, or if an address is invalid or
    /// points to a plain Redis server. If no proxy is reachable, returns the error of the first.
    pub async fn connect<A: AsRef<str>>(
        addresses: impl IntoIterator<Item = A>,
    ) -> Result<Self, Error> {
        ClientOptions::default().connect(addresses).await
    }

    /// Returns the metadata of the value of `key`, without reading the value.
    ///
    /// ```
    /// # infinicache_local::run(async |address| {
    /// # let client = infinicache_client::Client::connect([address]).await?;
    /// client.put("greeting", "hello").await?;
    /// let metadata = client.stat("greeting").await?;
    /// assert_eq!(metadata.size, 5);
    /// assert_eq!(metadata.expires_at, None);
    /// # Ok::<_, infinicache_client::Error>(()) }).unwrap();
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::NotFound`] if the key does not exist.
    pub async fn stat(&self, key: impl AsRef<[u8]>) -> Result<Metadata, Error> {
        let key = key.as_ref();
        let proxy = self.proxy(key);
        let found = proxy.peek(key).await.map_err(Error::from_engine)?;
        let found = found.ok_or_else(not_found)?;
        Ok(Metadata::with_chunks(&found, proxy.chunks(&found).await))
    }

    /// Returns whether `key` exists.
    ///
    /// # Errors
    ///
    /// Fails if the proxy cannot be reached or rejects the request.
    pub async fn exists(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        let key = key.as_ref();
        let answer = self.proxy(key).control().exists(key).await;
        answer.map_err(Error::from_engine)
    }

    /// Deletes `key`. Returns whether it existed.
    ///
    /// ```
    /// # infinicache_local::run(async |address| {
    /// # let client = infinicache_client::Client::connect([address]).await?;
    /// client.put("greeting", "hello").await?;
    /// assert!(client.delete("greeting").await?);
    /// assert!(!client.delete("greeting").await?);
    /// # Ok::<_, infinicache_client::Error>(()) }).unwrap();
    /// ```
    ///
    /// # Errors
    ///
    /// After [`ErrorKind::OutcomeUnknown`], the key may or may not have been deleted.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.delete_many([key]).await.map(|count| count > 0)
    }

    /// Sets the time to live of `key` to `after`. Returns whether the key exists.
    ///
    /// ```
    /// # infinicache_local::run(async |address| {
    /// # let client = infinicache_client::Client::connect([address]).await?;
    /// use std::time::Duration;
    ///
    /// client.put("session", "...").await?;
    /// assert!(client.expire("session", Duration::from_secs(60)).await?);
    /// assert!(client.stat("session").await?.expires_at.is_some());
    ///
    /// client.persist("session").await?;
    /// assert!(client.stat("session").await?.expires_at.is_none());
    /// # Ok::<_, infinicache_client::Error>(()) }).unwrap();
    /// ```
    ///
    /// # Errors
    ///
    /// After [`ErrorKind::OutcomeUnknown`], the time to live may or may not have been set.
    pub async fn expire(&self, key: impl AsRef<[u8]>, after: Duration) -> Result<bool, Error> {
        let key = key.as_ref();
        let answer = self.proxy(key).control().expire(key, after).await;
        answer.map_err(Error::from_mutation)
    }

    /// Removes the time to live of `key`. Returns whether it had one.
    ///
    /// # Errors
    ///
    /// After [`ErrorKind::OutcomeUnknown`], the time to live may or may not have been removed.
    pub async fn persist(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        let key = key.as_ref();
        let answer = self.proxy(key).control().persist(key).await;
        answer.map_err(Error::from_mutation)
    }

    /// Waits until the proxies have been notified of all finished reads and aborted writes.
    ///
    /// The client sends these notifications in the background. Call this before the process exits.
    /// Otherwise the proxies hold the associated resources until they detect that it has exited.
    /// Unlike Redis's `FLUSHDB`, this does not delete any keys.
    pub async fn flush(&self) {
        self.proxies.flush().await;
    }

    /// Returns the number of bytes currently buffered by all operations.
    pub fn buffered_bytes(&self) -> usize {
        self.proxies.buffered_bytes()
    }

    pub(crate) fn proxies(&self) -> &ProxySet {
        &self.proxies
    }

    /// Returns the proxy that owns `key`.
    pub(crate) fn proxy(&self, key: &[u8]) -> &LeaderClient {
        self.proxies.owner(key)
    }

    pub(crate) fn deadline(&self) -> Duration {
        self.deadline
    }

    /// Returns how long a request waits for a cache that does not respond.
    pub(crate) fn max_wait(&self) -> Duration {
        match self.failover_wait {
            Duration::ZERO => self.deadline,
            wait => wait.min(self.deadline),
        }
    }
}

/// Returns the error for a key that does not exist.
pub(crate) fn not_found() -> Error {
    Error::NOT_FOUND
}

impl ClientOptions {
    /// Connects to the proxies at `addresses` with these options. See [`Client::connect`].
    ///
    /// # Errors
    ///
    /// Returns the errors of [`Client::connect`].
    pub async fn connect<A: AsRef<str>>(
        self,
        addresses: impl IntoIterator<Item = A>,
    ) -> Result<Client, Error> {
        let addresses = addresses.into_iter().map(|text| text.as_ref().try_into());
        let addresses: Vec<Address> = addresses
            .collect::<Result<_, _>>()
            .map_err(Error::from_engine)?;
        let (deadline, failover_wait) = (self.proxy.deadline, self.failover_wait);
        let connecting = ProxySet::connect_with_failover(
            addresses,
            self.proxy,
            self.authorities,
            self.budget,
            failover_wait,
        );
        Ok(Client {
            proxies: connecting.await.map_err(Error::from_engine)?,
            deadline,
            failover_wait,
        })
    }
}
