//! The interface between a reader and the leader that knows where an object's pages are.

use std::{fmt::Debug, ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{
    StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use infinicache_engine::{Error, Pool, Reader, Refusal};
use infinicache_wire::pages::{Intent, Record};

/// The bytes of a range as an origin or the backing store sends them.
pub type Body = BoxStream<'static, Result<Bytes, PageError>>;

/// The bytes of a range, in batches of pieces. No batch is empty.
pub type Chunks = BoxStream<'static, Result<Vec<Bytes>, PageError>>;

/// A function that requests a range of one version of an object from its origin.
pub type OpenRange = Arc<dyn Fn(Range<u64>, Intent) -> Body + Send + Sync>;

/// An error from reading pages. Its text may be sent to clients.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PageError {
    /// This version of the object no longer exists. Look the key up again.
    #[error("the object changed while it was read")]
    Changed,
    /// The origin rejected the request. Retrying will not help.
    #[error("{0}")]
    Refused(Refusal),
    /// The origin or the backing store is unavailable, and has been retried already.
    #[error("{0}")]
    Unavailable(String),
    /// The leader or the nodes failed. A reader retries this itself before it gives up.
    #[error("{0}")]
    Interrupted(String),
}

impl From<PageError> for Error {
    fn from(error: PageError) -> Self {
        match error {
            PageError::Refused(reason) => Self::Refused(reason),
            error => Self::Unreachable(error.to_string()),
        }
    }
}

/// Converts an error of the leader or the nodes.
impl From<Error> for PageError {
    fn from(error: Error) -> Self {
        match error {
            Error::Refused(reason) => Self::Refused(reason),
            Error::Unreachable(reason) => Self::Interrupted(reason),
            error => Self::Interrupted(error.to_string()),
        }
    }
}

/// A reader's question about one page.
#[derive(Clone, Debug)]
pub struct PageQuery {
    /// The page number.
    pub index: u64,
    /// The bytes that the reader wants, as offsets in the object. They are within the page.
    pub range: Range<u64>,
    /// What the reader does if the page is missing.
    pub intent: Intent,
}

/// The state of a page.
pub enum Page {
    /// The bytes up to this offset, where their extent or the read ends, are in the cache. The
    /// stream reads nothing until it is polled.
    Stored(Chunks, u64),
    /// The caller should [fetch](Directory::fetch) the page. With a lease it fetches all of the
    /// page and stores it. Without one the page is not cached.
    Missing(Option<Box<dyn Lease>>),
    /// The page is not available yet. Ask again shortly.
    Busy,
    /// The caller should have the bytes up to this offset [relayed](Directory::relay).
    Relayed(u64),
}

/// The exclusive right to fetch a page. It ends when it is dropped.
pub trait Lease: Send + Sync {
    /// Stores the page on the nodes, and returns whether that succeeded.
    fn store(&self, blocks: Vec<Bytes>) -> BoxFuture<'_, bool>;
}

/// The pages of one version of one object.
pub trait Directory: Send + Sync + 'static {
    /// Returns the object's identity and size.
    fn record(&self) -> &Record;

    /// Returns the state of a page. Does not wait for a fetch.
    fn find(&self, query: PageQuery) -> BoxFuture<'_, Result<Page, PageError>>;

    /// Requests a range after [`Page::Missing`]. The body fails rather than yield other versions.
    fn fetch(&self, range: Range<u64>, intent: Intent) -> Body;

    /// Streams a range after [`Page::Relayed`].
    fn relay(&self, range: Range<u64>) -> Chunks;

    /// Returns a request that the cache fetch `range` without this process's memory, or `None` if it cannot be asked.
    ///
    /// Nothing is sent until the request is awaited. Its result is whether the cache fetches the range.
    fn prefetch(&self, _range: Range<u64>) -> Option<BoxFuture<'_, bool>> {
        None
    }

    /// Returns whether page `index` is known to be cached, so that it needs no fetching ahead.
    fn is_cached(&self, _index: u64) -> bool {
        false
    }

    /// Returns whether this process fetches missing pages itself.
    fn can_fetch(&self) -> bool {
        true
    }

    /// Returns whether read-ahead widens only with the reader's speed. Over a slow link, pages then
    /// arrive one after another instead of all at the end.
    fn starts_slowly(&self) -> bool {
        false
    }

    /// Returns how long a reader retries [`PageError::Interrupted`] without making progress.
    fn timeout(&self) -> Duration {
        Duration::from_secs(30)
    }
}

/// The origins that a process other than the leader is configured to contact.
pub trait Origins: Debug + Send + Sync {
    /// Returns access to the object of `key`, or `None` unless this process has the same origin for
    /// that key as the leader. `key` includes the tenant's prefix.
    fn open(&self, database: u8, key: &[u8], record: &Record) -> Option<OpenRange>;
}

/// Returns the bytes that `reader` reads from the nodes. All its errors are worth a retry.
pub fn from_nodes<P: Pool>(reader: Reader<P>) -> Chunks {
    let next = async |mut reader: Reader<P>| match reader.next().await {
        Ok(pieces) => Ok(pieces.map(|pieces| (pieces, reader))),
        Err(error) => Err(PageError::Interrupted(error.to_string())),
    };
    stream::try_unfold(reader, next).boxed()
}
