//! Stores bytes that a process has just written to an origin as the pages of that object.

use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::{Stream, TryStreamExt};
use infinicache_engine::Error;
use infinicache_pages::{Page, PageQuery};
use infinicache_wire::pages::{Intent, Record};

use crate::{known_extents::KnownExtents, leader_client::LeaderClient, page_finder::PageFinder};

impl LeaderClient {
    /// Stores the missing pages of `record`, whose bytes `source` must have from the start. Stops
    /// without an error where `source` ends, or where the cache declines a page.
    ///
    /// # Errors
    ///
    /// Fails if `source` or the leader does, or without the pool secret.
    pub async fn fill_pages(
        &self,
        key: &Bytes,
        record: &Record,
        mut source: impl Stream<Item = std::io::Result<Bytes>> + Unpin,
    ) -> Result<(), Error> {
        let mut rest = Bytes::new();
        for index in 0..record.pages() {
            let range = record.page(index);
            // A copy, because pieces hold memory that storing the page may need.
            let mut page = Vec::with_capacity((range.end - range.start) as usize);
            while (page.len() as u64) < range.end - range.start {
                if rest.is_empty() {
                    let Some(piece) = source.try_next().await? else {
                        return Ok(());
                    };
                    rest = piece;
                }
                let length = rest
                    .len()
                    .min((range.end - range.start) as usize - page.len());
                page.extend_from_slice(&rest[..length]);
                rest.advance(length);
            }
            let finder = PageFinder {
                key: key.clone(),
                database: None,
                record: record.clone(),
                write: None,
                range: range.clone(),
                timeout: Duration::ZERO,
                extents: KnownExtents::default(),
            };
            let intent = Intent::Read;
            let query = PageQuery {
                index,
                range,
                intent,
            };
            let lease = match finder.find(self, &query, true).await?.0 {
                Page::Stored(..) | Page::Busy => continue,
                Page::Missing(Some(lease)) => lease,
                Page::Missing(None) | Page::Relayed(_) => return Ok(()),
            };
            if !lease.store(vec![page.into()]).await {
                return Ok(());
            }
        }
        Ok(())
    }
}
