//! Reads values and byte ranges.
//!
//! A read returns a single version of the value, even if the key changes concurrently. If the value
//! is replaced before its first bytes arrive, the client transparently locates it again.

use std::{
    future::Future,
    ops::{Bound, Range, RangeBounds},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use infinicache_engine::{
    Error as EngineError, Holders, Pool, ReadError, ReadRetry, Reader,
    read::{fetch, reserve, stripe_memory},
};
use infinicache_host::clock;
use infinicache_remote::{LeaderClient, LocatedValue};
use infinicache_wire::control::Located;
use tokio::time;

use crate::{
    download::{Download, try_allocate},
    error::{Error, ErrorKind},
    handle::{Client, not_found},
    metadata::Metadata,
};

/// Minimum length of a unit that is returned without copying. A smaller one may share a larger
/// receive buffer, which it would keep alive.
const ZERO_COPY_THRESHOLD: usize = infinicache_wire::decode::LARGE_PAYLOAD;

impl Client {
    /// Returns the value of `key`.
    ///
    /// The entire value is read into memory. Use [`open`](Self::open) to stream it instead.
    ///
    /// ```
    /// # infinicache_local::run(async |address| {
    /// # let client = infinicache_client::Client::connect([address]).await?;
    /// # client.put("greeting", "hello").await?;
    /// match client.get("greeting").await {
    ///     Ok(value) => println!("{} bytes", value.len()),
    ///     Err(error) if error.is_miss() => println!("cache miss: fetch it from the origin"),
    ///     Err(error) => return Err(error),
    /// }
    /// # assert_eq!(client.get("greeting").await?, "hello");
    /// # Ok::<_, infinicache_client::Error>(()) }).unwrap();
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::NotFound`] if the key does not exist.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Bytes, Error> {
        self.get_range(key, ..).await
    }

    /// Returns a byte range of the value of `key`. The range is clamped to the value's length.
    ///
    /// ```
    /// # infinicache_local::run(async |address| {
    /// # let client = infinicache_client::Client::connect([address]).await?;
    /// client.put("greeting", "hello").await?;
    /// assert_eq!(client.get_range("greeting", 1..3).await?, "el");
    /// assert_eq!(client.get_range("greeting", 3..).await?, "lo");
    /// # Ok::<_, infinicache_client::Error>(()) }).unwrap();
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::NotFound`] if the key does not exist.
    pub async fn get_range(
        &self,
        key: impl AsRef<[u8]>,
        range: impl RangeBounds<u64>,
    ) -> Result<Bytes, Error> {
        let (proxy, range) = (self.proxy(key.as_ref()), half_open(&range));
        let deadline = self.deadline();
        let read = |found| read_to_bytes(proxy, found, range.clone(), deadline);
        locate_and_read(proxy, key.as_ref(), deadline, read).await
    }

    /// Opens the value of `key` for streaming. Returns once the first bytes have arrived.
    ///
    /// ```
    /// # infinicache_local::run(async |address| {
    /// # let client = infinicache_client::Client::connect([address]).await?;
    /// client.put("model", vec![7; 3 << 20]).await?;
    /// let mut download = client.open("model").await?;
    /// let mut copy = tokio::fs::File::from_std(tempfile());
    /// let copied = tokio::io::copy_buf(&mut download, &mut copy).await?;
    /// assert_eq!(copied, 3 << 20);
    /// # Ok::<_, Box<dyn std::error::Error>>(()) }).unwrap();
    /// # fn tempfile() -> std::fs::File { std::fs::File::create("/dev/null").unwrap() }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::NotFound`] if the key does not exist.
    pub async fn open(&self, key: impl AsRef<[u8]>) -> Result<Download, Error> {
        self.open_range(key, ..).await
    }

    /// Opens a byte range of the value of `key` for streaming, clamped to the value's length.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::NotFound`] if the key does not exist.
    pub async fn open_range(
        &self,
        key: impl AsRef<[u8]>,
        range: impl RangeBounds<u64>,
    ) -> Result<Download, Error> {
        let range = half_open(&range);
        self.open_part(key.as_ref(), |_| range.clone()).await
    }

    /// Opens the byte range that `range` computes from the value's metadata.
    pub(crate) async fn open_part(
        &self,
        key: &[u8],
        range: impl Fn(&Metadata) -> Range<u64>,
    ) -> Result<Download, Error> {
        let (proxy, deadline) = (self.proxy(key), self.deadline());
        let open = |found| {
            let metadata = Metadata::from_located(&found);
            let range = range(&metadata);
            Download::begin(proxy.clone(), found, metadata, range, deadline)
        };
        locate_and_read(proxy, key, deadline, open).await
    }
}

/// Converts range bounds to a half-open range.
fn half_open(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Unbounded => 0,
        Bound::Included(&first) => first,
        Bound::Excluded(&before) => before.saturating_add(1),
    };
    let end = match range.end_bound() {
        Bound::Unbounded => u64::MAX,
        Bound::Included(&last) => last.saturating_add(1),
        Bound::Excluded(&end) => end,
    };
    start..end.max(start)
}

fn is_same_location(before: &Located, now: &Located) -> bool {
    (before.write, &before.members) == (now.write, &now.members)
}

/// Locates the value of `key` and calls `read` on it. If the value is replaced in between, retries
/// any number of times until `deadline`.
async fn locate_and_read<T, Reading>(
    proxy: &LeaderClient,
    key: &[u8],
    deadline: Duration,
    read: impl Fn(LocatedValue) -> Reading,
) -> Result<T, Error>
where
    Reading: Future<Output = Result<T, EngineError>>,
{
    let mut retry = ReadRetry::until(clock::now() + deadline);
    let mut before: Option<(Located, EngineError)> = None;
    loop {
        let found = proxy.locate(key).await.map_err(Error::from_engine)?;
        let found = found.ok_or_else(not_found)?;
        let located = found.located().clone();
        if let Some((tried, lost)) = before.take() {
            // An unchanged location means that chunks are missing, and the proxy may not have
            // noticed yet. A different one means that the value was replaced or moved.
            if is_same_location(&tried, &located) {
                let waited = retry.wait(ReadError::Transient(lost)).await;
                waited.map_err(Error::from_engine)?;
            } else {
                let waited = retry.wait(ReadError::Replaced(lost)).await;
                waited.map_err(|_| contended())?;
            }
        }
        match read(found).await {
            Ok(value) => return Ok(value),
            Err(lost @ EngineError::Lost { .. }) => before = Some((located, lost)),
            Err(error) => retry.wait(error.into()).await.map_err(Error::from_engine)?,
        }
    }
}

fn contended() -> Error {
    let text = "the value was repeatedly replaced before it could be read";
    Error::new(ErrorKind::Contended, text)
}

/// Reads a range into a newly allocated buffer.
async fn read_to_bytes(
    proxy: &LeaderClient,
    found: LocatedValue,
    range: Range<u64>,
    deadline: Duration,
) -> Result<Bytes, EngineError> {
    let geometry = found.geometry();
    let is_one_unit = geometry.size() > 0 && geometry.unit_len(0, 0) as u64 == geometry.size();
    if is_one_unit && range.start == 0 && range.end >= geometry.size() {
        return read_single_unit(proxy, &found).await;
    }
    let mut reader = Reader::new(proxy.clone(), found, range);
    let mut value = try_allocate(reader.remaining())?;
    let timed_out = |_| EngineError::TimedOut("no data received from the nodes".into());
    while let Some(pieces) = time::timeout(deadline, reader.next())
        .await
        .map_err(timed_out)??
    {
        let append = |piece: &Bytes| value.extend_from_slice(piece);
        pieces.iter().for_each(append);
    }
    Ok(value.into())
}

/// Reads a value that consists of a single unit. A large unit is not copied.
async fn read_single_unit(
    proxy: &LeaderClient,
    found: &LocatedValue,
) -> Result<Bytes, EngineError> {
    let mut memory = reserve(proxy.budget(), stripe_memory(&found.geometry())).await?;
    // The caller may keep the value indefinitely, so attach an empty reservation to it.
    let empty = memory.split(0);
    let units = fetch(proxy, found, 0, &[0], empty).await?;
    let unit = units.into_iter().next().unwrap_or_default();
    Ok(match unit.len() {
        ZERO_COPY_THRESHOLD.. => unit,
        _ => BytesMut::from(&unit[..]).freeze(),
    })
}
