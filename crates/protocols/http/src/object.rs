//! Reads one version of a value, from wherever it moves to during the read.

use std::{io, ops::Range, sync::Arc, time::Duration, vec};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use infinicache_engine::{Error, Holders, Pool};
use infinicache_host::boxed;
use infinicache_pages::{Origins, Pages};
use infinicache_remote::{
    LeaderClient, LocatedValue, ReadFailure, ReadOptions, SourceCounter, ValueReader,
};
use infinicache_wire::{
    Attributes, Version,
    control::{Located, StoredExtent},
    pages::PageSource,
    read_sources::{ReadSource, SourceBytes},
    s3_direct::is_long_read,
};

use crate::{body::ByteStream, provenance::Provenance};

/// How long the nodes may send nothing, and how long a paged read waits for a leader.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// The number of bytes that a download reads at a time while the buffer budget is scarce.
const WINDOW_BYTES: u64 = 256 << 10;

/// The leader, origins and page fetches that all reads of one database use.
#[derive(Debug)]
pub(crate) struct Readers {
    pub(crate) leader: LeaderClient,
    pub(crate) origins: Option<Arc<dyn Origins>>,
    pub(crate) pages: Pages,
}

/// One version of a key's value.
#[derive(Clone, Debug)]
pub struct Object {
    readers: Arc<Readers>,
    key: Bytes,
    found: LocatedValue,
    /// Replaces the description in `found` for callers.
    described: Option<Arc<Located>>,
    /// True if the lookup has counted no bytes, so that they are reported as they are delivered.
    is_reported: bool,
}

impl Object {
    #[boxed]
    pub(crate) async fn find(
        readers: &Arc<Readers>,
        key: &Bytes,
        expected: Range<u64>,
    ) -> Result<Option<Self>, Error> {
        let leader = &readers.leader;
        // The completion of an upload removes its hidden keys without waiting for leases.
        let found = if leader.is_hidden() {
            Box::pin(leader.look_up_location(key, &expected)).await?
        } else {
            leader.look_up_leased(key, &expected).await?
        };
        let is_reported = |size: u64| {
            let length = expected.end.min(size).saturating_sub(expected.start);
            (length == 0 || is_long_read(size, length)) && leader.reports_reads()
        };
        Ok(found.map(|found| Self {
            is_reported: is_reported(found.located().size),
            readers: readers.clone(),
            key: key.clone(),
            found,
            described: None,
        }))
    }

    /// Returns the leader's description: the size, version and attributes.
    pub fn located(&self) -> &Located {
        self.described.as_deref().unwrap_or(self.found.located())
    }

    /// Returns the version in the description.
    pub fn version(&self) -> Version {
        self.located().version
    }

    /// Returns the attributes in the description.
    pub fn attributes(&self) -> Option<&Attributes> {
        self.located().attributes.as_ref()
    }

    /// Returns the attribute called `name`.
    pub fn attribute(&self, name: &str) -> Option<&str> {
        self.attributes()?.get(name)
    }

    /// Returns this object with other attributes in its description. The stored ones do not change.
    #[must_use]
    pub fn with_attributes(mut self, attributes: Attributes) -> Self {
        self.described = Some(Arc::new(Located {
            attributes: Some(attributes),
            ..self.located().clone()
        }));
        self
    }

    /// Returns `range` if it is within one stripe in the hot cache. That is much cheaper than a stream.
    pub fn cached(&self, range: Range<u64>) -> Option<(Bytes, Provenance)> {
        let leader = &self.readers.leader;
        let hot_cache = leader
            .hot_cache()
            .filter(|_| self.found.located().record.is_none())?;
        let geometry = self.found.geometry();
        let memory = leader.budget().reserve_spare(geometry.stripe())?;
        let bytes = hot_cache.get(self.found.write(), &geometry, range)?;
        let bytes = bytes.hold(memory);
        let sources = SourceBytes::of(ReadSource::Memory, bytes.len() as u64);
        self.report_read(sources);
        Some((bytes, Provenance::new(&sources, self.only_page())))
    }

    /// Adds bytes that a client has got to the statistics, unless the lookup has counted them.
    pub fn report_read(&self, bytes: SourceBytes) {
        if self.is_reported {
            self.readers.leader.report_delivered(&self.key, bytes);
        }
    }

    /// Adds bytes that a client has reported to the statistics, unless the lookups of its reads have counted them.
    pub fn report_direct_read(&self, bytes: SourceBytes) {
        if is_long_read(self.found.located().size, u64::MAX) {
            self.report_read(bytes);
        }
    }

    /// Returns the version of an origin's object that is located as its only page.
    fn only_page(&self) -> Option<Version> {
        let located = self.found.located();
        located.fetched().filter(|_| located.record.is_none())
    }

    /// Returns how far from `offset` on the lookup has found extents on the nodes. More may follow.
    pub fn located_until(&self, offset: u64) -> u64 {
        self.found.located_until(offset)
    }

    /// Returns the extents from which a client can read the start of `range` itself, if any. They
    /// may continue up to `until`.
    ///
    /// # Errors
    ///
    /// Fails if the leader does.
    pub async fn extents(&self, range: Range<u64>, until: u64) -> Result<Vec<StoredExtent>, Error> {
        let leader = &self.readers.leader;
        let mut extents = leader
            .delegate_read(&self.key, &self.found, range.clone())
            .await?;
        if until > range.end
            && extents
                .last()
                .is_some_and(|last| last.range.end >= range.end)
        {
            Box::pin(leader.delegate_following(
                &self.key,
                &self.found,
                &mut extents,
                range.end..until,
            ))
            .await?;
        }
        Ok(extents)
    }

    /// Returns the bytes of `range`, which is clamped to the size. The first of them have arrived,
    /// so a response's status can be sent. The stream fails rather than yield another version.
    ///
    /// # Errors
    ///
    /// Fails if the first bytes cannot be read.
    pub async fn read(self, range: Range<u64>) -> Result<ByteStream, ReadFailure> {
        Ok(self.read_with_provenance(range).await?.0)
    }

    /// Like [`Self::read`], and also says where the first bytes came from.
    ///
    /// # Errors
    ///
    /// See [`Self::read`].
    #[boxed]
    pub async fn read_with_provenance(
        self,
        range: Range<u64>,
    ) -> Result<(ByteStream, Provenance), ReadFailure> {
        let only_page = self.only_page();
        let readers = self.readers;
        let record = self.found.located().record.as_ref();
        let sources = record.map(|_| SourceCounter::default());
        let options = ReadOptions {
            origins: readers.origins.clone(),
            pages: Some(readers.pages.clone()),
            sources: sources.clone(),
            ..ReadOptions::new(READ_TIMEOUT)
        };
        let leader = readers.leader.clone();
        let mut download = Download {
            is_sequential: record.is_some_and(|it| it.source() == PageSource::OriginInOnePass),
            sources: match &sources {
                Some(counter) => Sources::Pages(counter.clone()),
                None => Sources::Whole(ReadSource::of_level(self.found.level())),
            },
            reported_key: self.is_reported.then(|| self.key.clone()),
            reader: ValueReader::new(leader, Some(self.key), self.found, range, options),
            readers,
            pieces: Vec::new().into_iter(),
        };
        let first = download.refill().await?;
        let page = sources.map_or(only_page, |counter| counter.first_page());
        let bytes = stream::try_unfold(download, Download::next).fuse().boxed();
        Ok((bytes, Provenance::new(&first, page)))
    }
}

/// Where the bytes of a download come from.
enum Sources {
    /// The value is one object on the nodes.
    Whole(ReadSource),
    Pages(SourceCounter),
}

struct Download {
    readers: Arc<Readers>,
    reader: ValueReader,
    /// True if the origin would send the object again for each window.
    is_sequential: bool,
    sources: Sources,
    /// The key, if the bytes must be reported to the leader.
    reported_key: Option<Bytes>,
    pieces: vec::IntoIter<Bytes>,
}

impl Download {
    async fn next(mut self) -> io::Result<Option<(Bytes, Self)>> {
        if self.pieces.len() == 0 {
            self.refill().await?;
        }
        Ok(self.pieces.next().map(|piece| (piece, self)))
    }

    /// Reads the next pieces, if any are left, and returns where they came from.
    async fn refill(&mut self) -> Result<SourceBytes, ReadFailure> {
        let rest = self.reader.rest();
        let pieces = if !rest.is_empty() && self.must_release_budget() {
            let window = WINDOW_BYTES - rest.start % WINDOW_BYTES;
            vec![Box::pin(self.reader.copy_next(window)).await?]
        } else {
            self.reader.next().await?
        };
        self.pieces = pieces.into_iter();
        let length = self.reader.rest().start - rest.start;
        let bytes = match &self.sources {
            Sources::Whole(source) => SourceBytes::of(*source, length),
            Sources::Pages(counter) => counter.attribute(length),
        };
        if let Some(key) = &self.reported_key {
            self.readers.leader.report_delivered(key, bytes);
        }
        Ok(bytes)
    }

    /// Returns whether the download must hold none of the budget while it waits for its client.
    /// Slow clients could otherwise hold all of it, and stop all others.
    fn must_release_budget(&self) -> bool {
        let budget = self.readers.leader.budget();
        // With the default buffers of a pod, 32 concurrent ranges take more than half.
        budget.used() > budget.capacity() / 4 * 3 && !self.is_sequential
    }
}
