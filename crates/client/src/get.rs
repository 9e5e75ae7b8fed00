//! A value, or a part of it, comes back.
//!
//! What is read is one version of the value, whatever happens to the key
//! meanwhile. A value that was replaced before its first bytes came is located
//! anew, so the caller does not notice.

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
use infinicache_remote::{LocatedValue, Proxy};
use infinicache_wire::control::Located;
use tokio::time;

use crate::{
    download::{Download, buffer},
    error::{Error, ErrorKind},
    handle::{Client, no_value},
    metadata::Metadata,
};

/// A single piece is given on as it came, if it does not keep a larger buffer alive.
const WORTH_KEEPING: usize = infinicache_wire::decode::LARGE_PAYLOAD;

impl Client {
    /// The value of `key`.
    ///
    /// ```
    /// # infinicache_local::run(async |address| {
    /// # let client = infinicache_client::Client::connect([address]).await?;
    /// # client.put("greeting", "hello").await?;
    /// match client.get("greeting").await {
    ///     Ok(value) => println!("{} bytes", value.len()),
    ///     Err(error) if error.is_miss() => println!("fetch it from where it comes from"),
    ///     Err(error) => return Err(error),
    /// }
    /// # assert_eq!(client.get("greeting").await?, "hello");
    /// # Ok::<_, infinicache_client::Error>(()) }).unwrap();
    /// ```
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotFound`] if there is none.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Bytes, Error> {
        self.get_range(key, ..).await
    }

    /// The bytes `range` of the value of `key`, as far as it has them.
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
    /// [`ErrorKind::NotFound`] if there is no value.
    pub async fn get_range(
        &self,
        key: impl AsRef<[u8]>,
        range: impl RangeBounds<u64>,
    ) -> Result<Bytes, Error> {
        let (proxy, range) = (self.proxy(key.as_ref()), half_open(&range));
        let deadline = self.deadline();
        let read = |found| whole(proxy, found, range.clone(), deadline);
        located(proxy, key.as_ref(), deadline, read).await
    }

    /// Begins to read the value of `key`: its first bytes are there when this returns.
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
    /// [`ErrorKind::NotFound`] if there is no value.
    pub async fn open(&self, key: impl AsRef<[u8]>) -> Result<Download, Error> {
        self.open_range(key, ..).await
    }

    /// Begins to read the bytes `range` of the value of `key`, as far as it has them.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotFound`] if there is no value.
    pub async fn open_range(
        &self,
        key: impl AsRef<[u8]>,
        range: impl RangeBounds<u64>,
    ) -> Result<Download, Error> {
        let range = half_open(&range);
        self.open_part(key.as_ref(), |_| range.clone()).await
    }

    /// The same of a range that depends on what is known of the value.
    pub(crate) async fn open_part(
        &self,
        key: &[u8],
        range: impl Fn(&Metadata) -> Range<u64>,
    ) -> Result<Download, Error> {
        let (proxy, deadline) = (self.proxy(key), self.deadline());
        let open = |found| {
            let metadata = Metadata::of(&found);
            let range = range(&metadata);
            Download::begin(proxy.clone(), found, metadata, range, deadline)
        };
        located(proxy, key, deadline, open).await
    }
}

/// The same range as a start and an end.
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

fn is_where_it_was(before: &Located, now: &Located) -> bool {
    (before.write, &before.members) == (now.write, &now.members)
}

/// Locates the value of `key` and reads it, again if it was replaced meanwhile:
/// however often that happens, until `deadline`.
async fn located<T, Reading>(
    proxy: &Proxy,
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
        let found = proxy.locate(key).await.map_err(Error::of)?;
        let found = found.ok_or_else(no_value)?;
        let located = found.located().clone();
        if let Some((tried, lost)) = before.take() {
            // If it is where it was, and was not found there, the proxy may be about to know why.
            if is_where_it_was(&tried, &located) {
                let waited = retry.wait(ReadError::Unsettled(lost)).await;
                waited.map_err(Error::of)?;
            } else {
                let waited = retry.wait(ReadError::Replaced(lost)).await;
                waited.map_err(|_| contended())?;
            }
        }
        match read(found).await {
            Ok(value) => return Ok(value),
            Err(lost @ EngineError::Lost { .. }) => before = Some((located, lost)),
            Err(error) => retry.wait(error.into()).await.map_err(Error::of)?,
        }
    }
}

fn contended() -> Error {
    let text = "the value was replaced again and again before it could be read";
    Error::new(ErrorKind::Contended, text)
}

/// Reads a range into one buffer of its own.
async fn whole(
    proxy: &Proxy,
    found: LocatedValue,
    range: Range<u64>,
    deadline: Duration,
) -> Result<Bytes, EngineError> {
    let geometry = found.geometry();
    let is_one_unit = geometry.size() > 0 && geometry.unit_len(0, 0) as u64 == geometry.size();
    if is_one_unit && range.start == 0 && range.end >= geometry.size() {
        return one_unit(proxy, &found).await;
    }
    let mut reader = Reader::new(proxy.clone(), found, range);
    let mut value = buffer(reader.remaining())?;
    let late = |_| EngineError::TimedOut("the value did not come".into());
    while let Some(pieces) = time::timeout(deadline, reader.next())
        .await
        .map_err(late)??
    {
        let append = |piece: &Bytes| value.extend_from_slice(piece);
        pieces.iter().for_each(append);
    }
    Ok(value.into())
}

/// Reads a value that is a single unit, without copying it.
async fn one_unit(proxy: &Proxy, found: &LocatedValue) -> Result<Bytes, EngineError> {
    let mut memory = reserve(proxy.budget(), stripe_memory(&found.geometry())).await?;
    // What the caller keeps is the caller's: it must not weigh on the budget any longer.
    let nothing = memory.split(0);
    let units = fetch(proxy, found, 0, &[0], nothing).await?;
    let unit = units.into_iter().next().unwrap_or_default();
    Ok(match unit.len() {
        WORTH_KEEPING.. => unit,
        _ => BytesMut::from(&unit[..]).freeze(),
    })
}
