//! Gets the routes with which a gateway's client reads or writes units itself.

use std::ops::Range;

use bytes::Bytes;
use infinicache_engine::{Error, Pool, Upload, take_over};
use infinicache_erasure::Code;
use infinicache_host::boxed;
use infinicache_wire::{
    control::{ControlCommand, ExtentBatch, Located, Opened, PageReply, StoredExtent},
    pages::{BatchRequest, FindPage, Intent, Offsets, Record, Wanted},
    s3_direct::is_long_read,
};

use super::{LeaderClient, located_value::LocatedValue};

/// The number of extents after which no further batch is located, in case they are tiny.
const MAX_DELEGATED: usize = 256;

impl LeaderClient {
    /// Opens a write whose units another process sends. Dropping the upload aborts it.
    ///
    /// # Errors
    ///
    /// See [`Pool::open`].
    #[boxed]
    pub async fn delegate_write(
        &self,
        key: &[u8],
        size: u64,
    ) -> Result<(Opened, Upload<Self>), Error> {
        let mut opener = self.clone();
        opener.scope.keeps_routes = true;
        let opened = opener.open(key, Some(size), false).await?;
        let code = Code::new(opened.data.into(), opened.parity.into()).ok();
        let Some(code) = code.filter(|it| it.width() == opened.members.len()) else {
            self.abort(opened.write);
            return Err(Error::Protocol("the write's code is invalid".into()));
        };
        let upload = take_over(
            self.clone(),
            opened.write,
            size,
            code,
            opened.members.clone(),
        );
        Ok((opened, upload))
    }

    /// Returns the consecutive extents of `found` from the start of `range`, as far as they are on
    /// the nodes and another process may read them.
    ///
    /// # Errors
    ///
    /// Fails if the leader does.
    pub async fn delegate_read(
        &self,
        key: &Bytes,
        found: &LocatedValue,
        range: Range<u64>,
    ) -> Result<Vec<StoredExtent>, Error> {
        let extents = match &found.located().record {
            Some(record) => self.unclipped_extents(key, found, record, &range).await?,
            None => Vec::from_iter(self.only_extent(key, found).await?),
        };
        // A token covers a whole extent. If the value has only a copy of a range, the other bytes
        // belong to an object that the reader may have no access to.
        Ok(extents
            .into_iter()
            .skip_while(|it| it.range.end <= range.start)
            .take_while(|it| is_whole(it) && !it.located.routes.is_empty())
            .collect())
    }

    /// Appends the extents of `ahead` that follow `extents`, and counts that range as read as far as they go.
    /// If this client [reports reads](Self::reports_reads), the bytes of a long one are left to that report.
    ///
    /// # Errors
    ///
    /// Fails if the leader does.
    pub async fn delegate_following(
        &self,
        key: &Bytes,
        found: &LocatedValue,
        extents: &mut Vec<StoredExtent>,
        ahead: Range<u64>,
    ) -> Result<(), Error> {
        let end_of = |extents: &[StoredExtent]| {
            extents
                .last()
                .map_or(0, |last| last.range.end)
                .min(ahead.end)
        };
        while end_of(extents) < ahead.end && extents.len() < MAX_DELEGATED {
            let start = end_of(extents);
            let batch = self.locate_extents(key, found, start..ahead.end).await?;
            extents.extend(
                batch
                    .stored
                    .into_iter()
                    .take_while(|extent| is_whole(extent) && !extent.located.routes.is_empty()),
            );
            if end_of(extents) <= start {
                break;
            }
        }
        // The batches have counted toward the promotion of their extents. A whole value has no batches.
        let Located { size, record, .. } = found.located();
        let is_counted = record.is_some() && is_long_read(*size, u64::MAX) && self.reports_reads();
        if end_of(extents) > ahead.start && !is_counted {
            self.locate_again(key, (ahead.start..end_of(extents)).into(), false)
                .await?;
        }
        Ok(())
    }

    /// Locates a value again, because `found` has not kept its routes.
    async fn only_extent(
        &self,
        key: &Bytes,
        found: &LocatedValue,
    ) -> Result<Option<StoredExtent>, Error> {
        let Some(located) = self.locate_again(key, Offsets::NONE, true).await? else {
            return Ok(None);
        };
        let is_same = located.version == found.located().version && located.record.is_none();
        Ok(is_same.then_some(StoredExtent {
            range: 0..located.size,
            skip: 0,
            located,
        }))
    }

    /// Locates the current value of `key` without keeping a lease. `offsets` count as read.
    async fn locate_again(
        &self,
        key: &Bytes,
        offsets: Offsets,
        direct: bool,
    ) -> Result<Option<Located>, Error> {
        let locate = ControlCommand::Locate {
            key: key.clone(),
            direct,
            peek: false,
            wanted: Some(Wanted {
                offsets,
                database: None,
                reports: self.reports_reads(),
            }),
            holder: None,
        };
        let reply: Option<(Located, _)> = self.control().query_with_owner(&locate).await?;
        let Some((mut located, owner)) = reply else {
            return Ok(None);
        };
        // This releases the read lease.
        drop(LocatedValue::new(
            self.clone(),
            located.clone(),
            Some(owner),
        )?);
        located.lease = None;
        located.attributes = None;
        Ok(Some(located))
    }

    /// Returns the first extents of `range`, each with all of its bytes that the value has.
    async fn unclipped_extents(
        &self,
        key: &Bytes,
        found: &LocatedValue,
        record: &Record,
        range: &Range<u64>,
    ) -> Result<Vec<StoredExtent>, Error> {
        let mut known = Vec::new();
        let mut offset = range.start;
        let mut widened = offset..offset;
        while offset < range.end
            && let Some(extent) = found.extents().and_then(|it| it.at(offset))
        {
            let start = extent.range.start.saturating_sub(extent.skip);
            widened = widened.start.min(start)..record.size.min(start + extent.located.size);
            offset = extent.range.end;
            known.push(extent);
        }
        if known.iter().all(is_whole) {
            return Ok(known);
        }
        Ok(self.locate_extents(key, found, widened).await?.stored)
    }

    /// Returns a batch of the extents of `range` that are on the nodes. Nothing is fetched.
    #[boxed]
    pub(crate) async fn locate_extents(
        &self,
        key: &Bytes,
        found: &LocatedValue,
        range: Range<u64>,
    ) -> Result<ExtentBatch, Error> {
        let Some(record) = found.located().record.as_deref() else {
            return Ok(ExtentBatch::default());
        };
        let request = Box::new(FindPage {
            database: None,
            record: record.clone(),
            index: record.pages_of(&range).start,
            intent: Intent::Peek,
            length: range.end - range.start,
            direct: true,
            batch: Some(BatchRequest {
                range,
                write: Some(found.located().write),
            }),
        });
        let key = key.clone();
        match self
            .control()
            .query(&ControlCommand::Page { key, request })
            .await?
        {
            PageReply::Extents(batch) => Ok(batch),
            _ => Ok(ExtentBatch::default()),
        }
    }
}

fn is_whole(extent: &StoredExtent) -> bool {
    extent.range.end - extent.range.start == extent.located.size
}
