//! Lists the keys under a prefix, from the proxies' ordered index where that is possible.

use bytes::Bytes;
use futures_util::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use infinicache_engine::Error as EngineError;
use infinicache_remote::LeaderClient;
use infinicache_wire::listing::{ListEntry, ListRequest};

use crate::{error::Error, handle::Client};

/// An item of a listing.
pub(crate) enum Listed {
    /// A key with its metadata, from the ordered index.
    Entry(ListEntry),
    /// A common prefix from the ordered index, or a key from a scan, which ignores the delimiter.
    Name(Bytes),
}

impl Listed {
    /// Returns the key or the common prefix.
    pub(crate) fn key(&self) -> &Bytes {
        let (Self::Entry(ListEntry { key, .. }) | Self::Name(key)) = self;
        key
    }
}

/// The next page of one proxy.
enum Cursor {
    After(Option<Bytes>),
    Scan(u64),
}

impl Client {
    /// Lists the keys that start with `prefix`, one proxy after another.
    pub(crate) fn listing(
        &self,
        prefix: Bytes,
        delimiter: Option<Bytes>,
    ) -> BoxStream<'static, Result<Listed, Error>> {
        let request = ListRequest {
            prefix,
            delimiter,
            ..ListRequest::default()
        };
        let pages_of = move |proxy: LeaderClient| {
            // A leader keeps indexing what was listed. For a prefix that is not a directory, that
            // could be all keys of a cache that is listed only once.
            let first = if request.prefix.contains(&b'/') {
                Cursor::After(None)
            } else {
                Cursor::Scan(0)
            };
            let request = request.clone();
            stream::try_unfold(Some(first), move |cursor| {
                next_page(proxy.clone(), request.clone(), cursor)
            })
        };
        let pages = stream::iter(self.proxies().all().to_vec()).flat_map(pages_of);
        let items = pages.map_ok(|page| stream::iter(page).map(Ok));
        items.try_flatten().map_err(Error::from_engine).boxed()
    }
}

async fn next_page(
    proxy: LeaderClient,
    mut request: ListRequest,
    cursor: Option<Cursor>,
) -> Result<Option<(Vec<Listed>, Option<Cursor>)>, EngineError> {
    Ok(match cursor {
        None => None,
        Some(Cursor::After(after)) => {
            request.after = after;
            match proxy.list_cached_keys(&request).await {
                Ok(page) => {
                    let entries = page.entries.into_iter().map(Listed::Entry);
                    let items = entries.chain(page.prefixes.into_iter().map(Listed::Name));
                    Some((items.collect(), page.next.map(|it| Cursor::After(Some(it)))))
                }
                // The leader is too old, or the user may only scan.
                Err(EngineError::Refused(_)) => Some((Vec::new(), Some(Cursor::Scan(0)))),
                Err(error) => return Err(error),
            }
        }
        Some(Cursor::Scan(cursor)) => {
            let (keys, next) = proxy.control().scan(&request.prefix, cursor).await?;
            let keys = keys.into_iter().map(Listed::Name).collect();
            Some((keys, (next != 0).then_some(Cursor::Scan(next))))
        }
    })
}
