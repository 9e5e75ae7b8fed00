//! A handle to a cache.

use std::time::Duration;

use infinicache_remote::{Address, Proxy, ProxySet};

#[cfg(doc)]
use crate::error::ErrorKind;
use crate::{error::Error, metadata::Metadata, options::ClientOptions};

/// A client of a cache, or of several. Clones are handles to the same one, and any
/// number of tasks may use them at once.
///
/// Of several caches each owns part of the keys, which the client works out by
/// itself: all clients must be given the same proxies, by the same names. A proxy
/// that cannot be reached concerns its own keys only.
///
/// Methods that read are [`get`](Self::get), [`open`](Self::open) for values that shall not be held
/// whole, and [`stat`](Self::stat).
///
/// # Cancellation
///
/// A future may be dropped at any time. What it was to change has changed or not, and never in part.
#[derive(Clone, Debug)]
pub struct Client {
    proxies: ProxySet,
    deadline: Duration,
}

impl Client {
    /// Connects to the proxies at these addresses: `host:port` or, as in `REDIS_URL`,
    /// `redis://[user:password@]host:port[/database]`; `rediss://` for TLS.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::InvalidInput`] if there is no address, or one is invalid or leads to a plain
    /// Redis, and what went wrong with the first if none can be reached.
    pub async fn connect<A: AsRef<str>>(
        addresses: impl IntoIterator<Item = A>,
    ) -> Result<Self, Error> {
        ClientOptions::default().connect(addresses).await
    }

    /// What is known of the value of `key`: nothing of it is read.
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
    /// [`ErrorKind::NotFound`] if there is none.
    pub async fn stat(&self, key: impl AsRef<[u8]>) -> Result<Metadata, Error> {
        let key = key.as_ref();
        let proxy = self.proxy(key);
        let found = proxy.peek(key).await.map_err(Error::of)?;
        let found = found.ok_or_else(no_value)?;
        Ok(Metadata::with_chunks(&found, proxy.chunks(&found).await))
    }

    /// Whether `key` has a value.
    ///
    /// # Errors
    ///
    /// Whatever kept the proxy from answering.
    pub async fn exists(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        let key = key.as_ref();
        let answer = self.proxy(key).control().exists(key).await;
        answer.map_err(Error::of)
    }

    /// Deletes the value of `key`; whether there was one.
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
    /// [`ErrorKind::OutcomeUnknown`] if it is not known whether the value is there.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.delete_many([key]).await.map(|count| count > 0)
    }

    /// Has the value of `key` expire when this time is over; whether there is one.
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
    /// [`ErrorKind::OutcomeUnknown`] if it is not known when the value expires.
    pub async fn expire(&self, key: impl AsRef<[u8]>, after: Duration) -> Result<bool, Error> {
        let key = key.as_ref();
        let answer = self.proxy(key).control().expire(key, after).await;
        answer.map_err(Error::of_change)
    }

    /// Has the value of `key` stay for ever; whether it would have expired.
    ///
    /// # Errors
    ///
    /// As of [`expire`](Self::expire).
    pub async fn persist(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        let key = key.as_ref();
        let answer = self.proxy(key).control().persist(key).await;
        answer.map_err(Error::of_change)
    }

    /// Waits until the proxies have heard which reads have ended and which writes were given up.
    ///
    /// The client tells them in the background. A process that is about to exit calls this, or the
    /// proxies keep what is of no use any more until they find out by themselves.
    pub async fn flush(&self) {
        self.proxies.told().await;
    }

    /// Bytes that all operations together hold in buffers now.
    pub fn buffered_bytes(&self) -> usize {
        self.proxies.buffered_bytes()
    }

    pub(crate) fn proxies(&self) -> &ProxySet {
        &self.proxies
    }

    /// The proxy that owns a key.
    pub(crate) fn proxy(&self, key: &[u8]) -> &Proxy {
        self.proxies.owner(key)
    }

    pub(crate) fn deadline(&self) -> Duration {
        self.deadline
    }
}

/// There is nothing under a key.
pub(crate) fn no_value() -> Error {
    Error::NOT_FOUND
}

impl ClientOptions {
    /// Connects a client to the proxies at these addresses, as [`Client::connect`] does.
    ///
    /// # Errors
    ///
    /// As of that.
    pub async fn connect<A: AsRef<str>>(
        self,
        addresses: impl IntoIterator<Item = A>,
    ) -> Result<Client, Error> {
        let addresses = addresses.into_iter().map(|text| text.as_ref().try_into());
        let addresses: Vec<Address> = addresses.collect::<Result<_, _>>().map_err(Error::of)?;
        let deadline = self.proxy.deadline;
        let connecting = ProxySet::connect(addresses, self.proxy, self.authorities, self.budget);
        Ok(Client {
            proxies: connecting.await.map_err(Error::of)?,
            deadline,
        })
    }
}
