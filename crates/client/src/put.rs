//! Writes values.

use std::error;

use bytes::Bytes;
use futures_util::Stream;
use tokio::io::AsyncRead;

#[cfg(doc)]
use crate::error::ErrorKind;
use crate::{
    error::Error,
    handle::Client,
    metadata::Version,
    options::PutOptions,
    put_attempt::{store_bytes, store_source},
    value_source::{StreamSource, TimeoutReader},
};

impl Client {
    /// Stores `value` under `key`, replacing any previous value, and returns the new version.
    ///
    /// ```
    /// # infinicache_local::run(async |address| {
    /// # let client = infinicache_client::Client::connect([address]).await?;
    /// client.put("greeting", "hello").await?;
    /// client.put("model", vec![7; 10 << 20]).await?;
    /// # assert_eq!(client.stat("model").await?.size, 10 << 20);
    /// # Ok::<_, infinicache_client::Error>(()) }).unwrap();
    /// ```
    ///
    /// # Guarantees
    ///
    /// The value survives the loss of as many nodes as the pool's erasure code has parity chunks.
    /// Until the write commits, readers see the previous value, or a miss if the pool has no space
    /// for both.
    ///
    /// # Errors
    ///
    /// After [`ErrorKind::OutcomeUnknown`], the value may or may not have been stored. After any
    /// other error it was not stored, and the previous value remains unless the pool had no space
    /// for both.
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
    ) -> Result<Version, Error> {
        self.put_with(key, value, PutOptions::default()).await
    }

    /// Stores `value` under `key` with a time to live or a condition, and returns the new version.
    ///
    /// ```
    /// # infinicache_local::run(async |address| {
    /// # let client = infinicache_client::Client::connect([address]).await?;
    /// use infinicache_client::{ErrorKind, PutOptions};
    /// use std::time::Duration;
    ///
    /// let lock = PutOptions::default().if_absent().ttl(Duration::from_secs(30));
    /// client.put_with("lock", "me", lock).await?;
    /// let refused = client.put_with("lock", "you", lock).await.unwrap_err();
    /// assert_eq!(refused.kind(), ErrorKind::PreconditionFailed);
    /// # Ok::<_, infinicache_client::Error>(()) }).unwrap();
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the errors of [`put`](Self::put), or [`ErrorKind::PreconditionFailed`] if the
    /// condition is not met.
    pub async fn put_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        options: PutOptions,
    ) -> Result<Version, Error> {
        let key = key.as_ref();
        store_bytes(self.proxy(key), key, value.into(), options).await
    }

    /// Streams the contents of `reader` into the value of `key`, and returns the new version.
    ///
    /// Only a few stripes of the value are buffered at a time, so the client cannot send it again.
    /// A failover during the transfer may fail the put with [`ErrorKind::Unreachable`].
    ///
    /// ```no_run
    /// # async fn run(client: infinicache_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use infinicache_client::PutOptions;
    ///
    /// let model = tokio::fs::File::open("model.safetensors").await?;
    /// client.put_reader("model", model, PutOptions::default()).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the errors of [`put_with`](Self::put_with), or [`ErrorKind::Io`] if the reader
    /// fails, ends before the declared size, or produces no data within the deadline.
    pub async fn put_reader(
        &self,
        key: impl AsRef<[u8]>,
        reader: impl AsyncRead + Unpin + Send,
        options: PutOptions,
    ) -> Result<Version, Error> {
        let mut source = infinicache_engine::Stream(TimeoutReader::new(reader, self.deadline()));
        let key = key.as_ref();
        store_source(self.proxy(key), key, &mut source, options).await
    }

    /// Writes the items of `stream` as the value of `key`, and returns the new version.
    ///
    /// Only a few stripes of the value are buffered at a time, so the client cannot send it again.
    /// A failover during the transfer may fail the put with [`ErrorKind::Unreachable`].
    ///
    /// ```
    /// # infinicache_local::run(async |address| {
    /// # let client = infinicache_client::Client::connect([address]).await?;
    /// use futures_util::{StreamExt, stream};
    /// use infinicache_client::PutOptions;
    ///
    /// let pieces = stream::iter(["hello, ", "world"]).map(Ok::<_, std::io::Error>);
    /// client.put_stream("greeting", pieces, PutOptions::default()).await?;
    /// assert_eq!(client.get("greeting").await?, "hello, world");
    /// # Ok::<_, infinicache_client::Error>(()) }).unwrap();
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the errors of [`put_reader`](Self::put_reader).
    pub async fn put_stream<B, E>(
        &self,
        key: impl AsRef<[u8]>,
        stream: impl Stream<Item = Result<B, E>> + Send,
        options: PutOptions,
    ) -> Result<Version, Error>
    where
        B: Into<Bytes>,
        E: Into<Box<dyn error::Error + Send + Sync>>,
    {
        let mut source = StreamSource::new(stream, self.deadline());
        let key = key.as_ref();
        store_source(self.proxy(key), key, &mut source, options).await
    }
}
