//! The body of a response with a file or with parts of it, and the wait for its first bytes.

use std::{
    io, mem,
    sync::{Arc, OnceLock, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
    vec,
};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use infinicache_host::clock;
use infinicache_http::{Body, Provenance};
use infinicache_wire::read_sources::{ReadSource, SourceBytes};

use crate::{
    error::MirrorError,
    file::File,
    held_back::HeldBack,
    selection::Part,
    spec::MirrorKind,
    verify::{CheckedRead, Extent},
};

/// How long after a request a hub's client gets its status even if no byte has arrived.
const HUB_WAIT: Duration = Duration::from_secs(8);

/// How much longer than the cache's and the upstream's timeouts a registry's client waits.
const REGISTRY_MARGIN: Duration = Duration::from_secs(1);

/// The checked bytes of a response.
pub(crate) struct Content {
    file: Arc<File>,
    bytes: HeldBack,
    length: u64,
    first: Arc<OnceLock<FirstBytes>>,
}

/// What is known once the first bytes of a response have arrived.
struct FirstBytes {
    /// Whether all of the file was cached.
    is_hit: bool,
    provenance: Provenance,
}

impl Content {
    /// Prepares to read `parts` of `file`. With `is_rest`, the client may be resuming a download.
    pub(crate) fn new(file: Arc<File>, parts: Vec<Part>, is_rest: bool) -> Self {
        let length = parts.iter().map(Part::length).sum();
        let first = Arc::new(OnceLock::new());
        let reader = Box::new(PartReader {
            file: file.clone(),
            parts: parts.into_iter(),
            last_extent: if is_rest { Extent::Rest } else { Extent::Last },
            current: None,
            first: first.clone(),
        });
        let next = |mut reader: Box<PartReader>| async move {
            Ok(reader.next().await?.map(|it| (it, reader)))
        };
        Self {
            file,
            bytes: HeldBack::new(stream::try_unfold(reader, next).boxed(), length),
            length,
            first,
        }
    }

    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    /// Waits until the status should be sent, for a request that arrived at `began`. Returns
    /// whether all of the file was cached.
    ///
    /// # Errors
    ///
    /// Fails if the read does by then, or if a registry stays silent. Its clients try another host
    /// after an error status, but not once a body has begun.
    pub(crate) async fn start(&mut self, began: Instant) -> Result<bool, MirrorError> {
        let (file, files) = (&self.file, &self.file.files);
        let is_registry = files.upstream.spec.kind == MirrorKind::Oci;
        let silence = files.storage.timeout() + files.upstream.timeout + REGISTRY_MARGIN;
        let remaining = || {
            let deadline = if is_registry {
                file.fetcher.last_progress() + silence
            } else {
                began + HUB_WAIT
            };
            deadline.saturating_duration_since(clock::now())
        };
        loop {
            match clock::within(remaining(), self.bytes.ready()).await {
                Some(result) => break result?,
                // A short response is held whole while it is checked.
                None if !is_registry || self.first.get().is_some() => break,
                None if remaining().is_zero() => return Err(MirrorError::TimedOut),
                None => {}
            }
        }
        let is_hit = self.first.get().is_some_and(|first| first.is_hit) || file.size == 0;
        file.count_response(is_hit);
        file.has_begun.store(true, Relaxed);
        Ok(is_hit)
    }

    /// Returns where the first bytes came from. Those that have not arrived yet are waiting for the upstream.
    pub(crate) fn provenance(&self) -> Provenance {
        let awaited = || Provenance::new(&SourceBytes::of(ReadSource::Origin, self.length), None);
        self.first
            .get()
            .map_or_else(awaited, |first| first.provenance)
    }

    pub(crate) fn into_body(self) -> Body {
        let next = |mut bytes: HeldBack| async move {
            let piece = bytes.next().await.map_err(io::Error::other)?;
            Ok(piece.map(|it| (it, bytes)))
        };
        let pieces = stream::try_unfold(self.bytes, next);
        Body::stream(pieces.boxed(), Some(self.length))
    }
}

/// Reads the parts of a response, one after another.
struct PartReader {
    file: Arc<File>,
    parts: vec::IntoIter<Part>,
    last_extent: Extent,
    current: Option<(Part, CheckedRead)>,
    first: Arc<OnceLock<FirstBytes>>,
}

impl PartReader {
    async fn next(&mut self) -> Result<Option<Vec<Bytes>>, MirrorError> {
        if self.current.is_none() {
            self.current = self.parts.next().map(|part| {
                let extent = match self.parts.len() {
                    0 => self.last_extent,
                    _ => Extent::Inner,
                };
                let read = CheckedRead::new(self.file.clone(), part.range.clone(), extent);
                (part, read)
            });
        }
        let Some((part, read)) = &mut self.current else {
            return Ok(None);
        };
        let Some(mut pieces) = read.next().await? else {
            return Ok(self.current.take().map(|it| vec![it.0.after]));
        };
        let length = pieces.iter().map(|piece| piece.len() as u64).sum();
        let bytes = read.sources().attribute(length);
        self.file.count_delivered(bytes);
        self.first.get_or_init(|| FirstBytes {
            is_hit: read.is_hit(),
            provenance: Provenance::new(&bytes, read.sources().first_page()),
        });
        // Sent any earlier, a part's headers would commit the response to its status.
        if !part.before.is_empty() {
            pieces.insert(0, mem::take(&mut part.before));
        }
        Ok(Some(pieces))
    }
}
