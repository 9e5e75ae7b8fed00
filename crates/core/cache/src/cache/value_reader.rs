//! Reads a value from the nodes, whether it is one object or [parts](crate::metadata::parts).

use std::{collections::VecDeque, io, ops::Range, sync::Arc};

use bytes::{Buf, Bytes};
use infinicache_engine::{Error, Pieces, Reader, Source, zeros};

use super::Cache;
use crate::metadata::{
    catalog::{Object, ObjectRef},
    parts::{Extent, Parts},
};

/// A reader of a range of a value.
pub(crate) struct ValueReader(Layout);

enum Layout {
    Whole(Reader<Cache>),
    Parts(Box<PartsReader>),
}

impl ValueReader {
    /// Prepares to read `range` of the value of `object` for a background task.
    ///
    /// # Errors
    ///
    /// [`Error::Lost`] if a part that the range needs was evicted or lost.
    pub(crate) fn new(
        cache: &Cache,
        object: &Arc<Object>,
        range: Range<u64>,
    ) -> Result<Self, Error> {
        Self::with_options(cache, object, range, Reader::uncached)
    }

    /// Like [`Self::new`], but uses the hot cache and yields the first bytes
    /// [early](Reader::eager).
    pub(crate) fn for_client(
        cache: &Cache,
        object: &Arc<Object>,
        range: Range<u64>,
    ) -> Result<Self, Error> {
        Self::with_options(cache, object, range, Reader::eager)
    }

    /// Like [`Self::for_client`], for a value whose turn has not come yet. It yields whole stripes,
    /// so the first call also starts to prefetch the following ones.
    pub(crate) fn ahead_of_client(
        cache: &Cache,
        object: &Arc<Object>,
        range: Range<u64>,
    ) -> Result<Self, Error> {
        Self::with_options(cache, object, range, |reader| reader)
    }

    fn with_options(
        cache: &Cache,
        object: &Arc<Object>,
        range: Range<u64>,
        configure: fn(Reader<Cache>) -> Reader<Cache>,
    ) -> Result<Self, Error> {
        Ok(Self(match object.parts() {
            None => {
                let reader = Reader::new(cache.clone(), ObjectRef(object.clone()), range);
                Layout::Whole(configure(reader))
            }
            Some(parts) => Layout::Parts(Box::new(PartsReader::new(cache, parts, range)?)),
        }))
    }

    /// Returns the number of bytes left to read.
    pub(crate) fn remaining(&self) -> u64 {
        match &self.0 {
            Layout::Whole(reader) => reader.remaining(),
            Layout::Parts(reader) => {
                let ends = reader.extents.front().zip(reader.extents.back());
                ends.map_or(0, |((first, _), (last, _))| {
                    last.range.end - first.range.start
                })
            }
        }
    }

    /// Returns the next bytes, or `None` at the end of the range.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Bytes>>, Error> {
        match &mut self.0 {
            Layout::Whole(reader) => reader.next().await,
            Layout::Parts(reader) => Ok(Box::pin(reader.next()).await?.map(|it| vec![it])),
        }
    }

    /// Converts the reader into a source for another write.
    pub(super) fn into_source(self) -> impl Source {
        RereadSource {
            reader: self,
            pieces: Pieces::default(),
        }
    }
}

/// A source that reads an existing value.
struct RereadSource {
    reader: ValueReader,
    /// Buffered bytes. The units of the old and new codes need not have the same boundaries.
    pieces: Pieces,
}

impl Source for RereadSource {
    async fn read(&mut self, length: usize) -> io::Result<Bytes> {
        while self.pieces.len() < length
            && let Some(pieces) = self.reader.next().await.map_err(io::Error::other)?
        {
            self.pieces.extend(pieces);
        }
        Ok(self.pieces.take(length))
    }
}

/// Reads the extents of a value one after the other.
struct PartsReader {
    cache: Cache,
    /// The extents left to read. Holding their parts keeps them from being evicted or freed.
    extents: VecDeque<(Extent, Option<Arc<Object>>)>,
    /// The base is read in one pass, however many pieces interrupt it.
    base: Option<Cursor>,
    base_end: u64,
    piece: Option<Cursor>,
}

/// A read of one part.
struct Cursor {
    part: Arc<Object>,
    reader: Reader<Cache>,
    received: VecDeque<Bytes>,
    /// The offset in the part of the first byte of `received`.
    position: u64,
}

impl PartsReader {
    fn new(cache: &Cache, parts: &Parts, range: Range<u64>) -> Result<Self, Error> {
        let (mut extents, mut base_end) = (VecDeque::new(), 0);
        for extent in parts.extents(range) {
            let mut object = None;
            if let Some(part) = extent.part {
                let found = cache.metadata().find(&parts.chain().key_of(part));
                object = Some(found.ok_or(Error::Lost { have: 0, need: 1 })?.0);
                if part.previous == 0 {
                    base_end = extent.range.end;
                }
            }
            extents.push_back((extent, object));
        }
        Ok(Self {
            cache: cache.without_locks(),
            extents,
            base: None,
            base_end,
            piece: None,
        })
    }

    async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let Some((Extent { range, part }, object)) = self.extents.front_mut() else {
            return Ok(None);
        };
        let length = range.end - range.start;
        let bytes = match part.zip(object.as_ref()) {
            None => zeros(length),
            Some((part, object)) => {
                let start = range.start - part.offset;
                let (cursor, end) = match part.previous {
                    0 => (&mut self.base, self.base_end),
                    _ => (&mut self.piece, start + length),
                };
                let cursor =
                    cursor.get_or_insert_with(|| Cursor::new(&self.cache, object, start..end));
                let read = cursor.read(start, length).await;
                read.inspect_err(|_| self.cache.holders().drop_if_lost(&cursor.part))?
            }
        };
        range.start += bytes.len() as u64;
        if range.is_empty() {
            self.extents.pop_front();
            self.piece = None;
        }
        Ok(Some(bytes))
    }
}

impl Cursor {
    fn new(cache: &Cache, part: &Arc<Object>, range: Range<u64>) -> Self {
        Self {
            part: part.clone(),
            position: range.start,
            received: VecDeque::new(),
            reader: Reader::new(cache.clone(), ObjectRef(part.clone()), range),
        }
    }

    /// Skips to `start`, and returns between 1 and `max` bytes.
    async fn read(&mut self, start: u64, max: u64) -> Result<Bytes, Error> {
        loop {
            let Some(bytes) = self.received.front_mut() else {
                let pieces = self.reader.next().await?;
                self.received
                    .extend(pieces.ok_or(Error::Lost { have: 0, need: 1 })?);
                continue;
            };
            let skipped = (start - self.position).min(bytes.len() as u64);
            bytes.advance(skipped as usize);
            let taken = bytes.split_to(max.min(bytes.len() as u64) as usize);
            self.position += skipped + taken.len() as u64;
            if bytes.is_empty() {
                self.received.pop_front();
            }
            if !taken.is_empty() {
                return Ok(taken);
            }
        }
    }
}
