//! Finds the extents of one read, in as few requests to the leader as possible.

use std::{ops::Range, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use infinicache_engine::{Error, Reader};
use infinicache_host::clock;
use infinicache_pages::{Chunks, Page, PageError, PageQuery, from_nodes};
use infinicache_wire::{
    Version, WriteId,
    control::{ControlCommand, PageReply, StoredExtent},
    pages::{BatchRequest, FetchRequest, FindPage, Intent, Record},
    read_sources::ReadSource,
};

use crate::{
    connection::Owner,
    known_extents::KnownExtents,
    leader_client::{LeaderClient, located_value::LocatedValue},
    page_write::{RemoteLease, fetch_command},
    source_counter::SourceCounter,
};

/// The state of a page, and the version of its extent if that is on the nodes.
pub(crate) type FoundPage = (Page, Option<Version>);

/// The lookups of one read of a value with a record.
pub(crate) struct PageFinder {
    pub(crate) key: Bytes,
    /// The key's database, or `None` for the one that the leader's client has selected.
    pub(crate) database: Option<u8>,
    pub(crate) record: Record,
    /// The write whose read lease keeps a replaced value readable.
    pub(crate) write: Option<WriteId>,
    /// The bytes of the whole read.
    pub(crate) range: Range<u64>,
    /// How long the nodes may send nothing.
    pub(crate) timeout: Duration,
    pub(crate) extents: KnownExtents,
    pub(crate) sources: Option<SourceCounter>,
}

impl PageFinder {
    /// Returns the length of the whole read in bytes.
    pub(crate) fn length(&self) -> u64 {
        self.range.end.saturating_sub(self.range.start)
    }

    /// Finds the start of `query`. With `can_fetch`, a missing page is leased to this process.
    pub(crate) async fn find(
        &self,
        leader: &LeaderClient,
        query: &PageQuery,
        can_fetch: bool,
    ) -> Result<FoundPage, Error> {
        let start = query.range.start;
        let wanted = start..self.range.end.max(query.range.end);
        if query.intent != Intent::Bypass
            && let Some(extent) = self.extents.at(start)
        {
            return self.read(leader, extent, wanted, None);
        }
        // Many pages are fetched ahead concurrently, and their batches would overlap.
        let is_ahead = matches!(query.intent, Intent::ReadAhead | Intent::Speculate);
        let batch = BatchRequest {
            range: if is_ahead { &query.range } else { &wanted }.clone(),
            write: self.write,
        };
        let request = FindPage {
            database: self.database,
            record: self.record.clone(),
            index: query.index,
            intent: query.intent,
            length: self.length(),
            direct: leader.direct().is_some(),
            batch: Some(batch),
        };
        let key = self.key.clone();
        let command = if can_fetch {
            fetch_command(&key, FetchRequest::Claim(request))
        } else {
            let request = Box::new(request);
            ControlCommand::Page { key, request }
        };
        let page = match leader.control().query_with_owner(&command).await? {
            Some((PageReply::Extents(batch), _)) => {
                let first = batch.stored.first().cloned().ok_or_else(unexpected)?;
                if !is_ahead {
                    self.extents.add(batch);
                }
                return self.read(leader, first, wanted, None);
            }
            // An older leader locates one page at a time.
            Some((PageReply::Stored(located), owner)) => {
                let extent = StoredExtent {
                    range: self.record.page(query.index),
                    skip: 0,
                    located,
                };
                return self.read(leader, extent, wanted, Some(owner));
            }
            Some((PageReply::Missing(lease), owner)) => Page::Missing(lease.map(|lease| {
                let key = self.key.clone();
                Box::new(RemoteLease::new(leader.clone(), key, lease, owner)) as _
            })),
            Some((PageReply::Busy, _)) => Page::Busy,
            Some((PageReply::Relayed(end), _)) => Page::Relayed(end),
            _ => return Err(unexpected()),
        };
        Ok((page, None))
    }

    /// Prepares to read the part of `wanted` that is in `extent`, which must contain its start.
    fn read(
        &self,
        leader: &LeaderClient,
        extent: StoredExtent,
        wanted: Range<u64>,
        owner: Option<Owner>,
    ) -> Result<FoundPage, Error> {
        let StoredExtent {
            range,
            skip,
            located,
        } = extent;
        if !range.contains(&wanted.start)
            || range.end - range.start > located.size.saturating_sub(skip)
        {
            return Err(unexpected());
        }
        let version = located.version;
        let end = wanted.end.min(range.end);
        let within = skip + (wanted.start - range.start)..skip + (end - range.start);
        let source = ReadSource::of_level(located.level);
        let page = located.fetched();
        let found = LocatedValue::new(leader.clone(), located, owner)?;
        let extents = self.extents.clone();
        // Whatever has moved this extent has probably moved the following ones too.
        let chunks = from_nodes(Reader::new(leader.clone(), found, within))
            .inspect_err(move |_| extents.clear());
        let chunks = unless_silent(chunks.boxed(), self.timeout);
        Ok((
            Page::Stored(self.counted(chunks, source, page), end),
            Some(version),
        ))
    }

    /// Counts `chunks` for `source`, if the reader wants to know. See [`SourceCounter::count`].
    pub(crate) fn counted(
        &self,
        chunks: Chunks,
        source: ReadSource,
        page: Option<Version>,
    ) -> Chunks {
        match &self.sources {
            Some(sources) => sources.count(chunks, source, page),
            None => chunks,
        }
    }
}

fn unexpected() -> Error {
    Error::Protocol("unexpected reply about a page".into())
}

/// Returns the error for a leader or nodes that have sent nothing within the timeout.
pub(crate) fn silence() -> PageError {
    PageError::Unavailable("the cache is not responding".into())
}

/// Makes `chunks` fail if they yield nothing for `timeout`.
pub(crate) fn unless_silent(chunks: Chunks, timeout: Duration) -> Chunks {
    let next = move |mut chunks: Chunks| async move {
        let pieces = clock::within(timeout, chunks.try_next()).await;
        Ok(pieces.ok_or_else(silence)??.map(|it| (it, chunks)))
    };
    stream::try_unfold(chunks, next).boxed()
}
