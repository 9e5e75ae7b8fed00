//! Checks the bytes of a read against the digest of their file.
//!
//! A read of a whole file hashes what it sends. A read that resumes a download waits for a hash of
//! the whole file, and fetches what is missing for that. Any other range never fetches more than
//! its own pages, so that lazy pullers stay lazy: it waits for the hash only if all pages are
//! stored. Each hash is computed once for all reads.

use std::{ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt, TryStreamExt};
use infinicache_host::{backoff::Backoff, clock};
use infinicache_pages::{Chunks, PageError};
use infinicache_remote::SourceCounter;
use infinicache_wire::pages::PAGE_BYTES;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::{
    digest::{Digest, Hasher},
    error::MirrorError,
    file::{Cached, File},
    shared_work::Outcome,
    source::{Source, Supply},
    spec::MirrorKind,
    storage::Need,
};

/// How long sealing waits for pages that are being fetched, and how often it asks.
const STORE_WAIT: Duration = Duration::from_secs(20);
const POLL: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(250));

/// What a range is to its client.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    /// The rest of the file, which may complete an earlier download.
    Rest,
    /// The only range of a response, or its last.
    Last,
    /// A range that others follow in the same response. Its check is left to the last.
    Inner,
}

/// How the bytes of a read are checked.
enum Check {
    /// They were all sealed so far.
    Unneeded,
    /// They are the whole file.
    Inline(Box<Hasher>),
    /// The file is verified separately.
    Deferred {
        verdict: Option<Outcome<()>>,
        /// The offset of the first byte that bypassed the cache, and the hash from there.
        bypassed: Option<(u64, Box<Hasher>)>,
    },
}

/// The bytes of a range. The caller must hold back the last of them until the read has ended.
pub(crate) struct CheckedRead {
    file: Arc<File>,
    range: Range<u64>,
    extent: Extent,
    source: Source,
    check: Check,
}

impl CheckedRead {
    pub(crate) fn new(file: Arc<File>, range: Range<u64>, extent: Extent) -> Self {
        Self {
            extent,
            source: Source::new(file.clone(), range.clone()),
            check: Check::Unneeded,
            file,
            range,
        }
    }

    /// Returns whether all of the file was cached. This is known with the first bytes.
    pub(crate) fn is_hit(&self) -> bool {
        self.source.is_hit == Some(true)
    }

    /// Returns the counter for the sources of the bytes.
    pub(crate) fn sources(&self) -> &SourceCounter {
        &self.source.sources
    }

    /// Returns the next bytes, or `None` once all of them have passed their check.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Bytes>>, MirrorError> {
        let (at, next) = (self.source.range.start, self.source.next().await?);
        let file = &self.file;
        let Some(digest) = &file.digest else {
            return Ok(next.map(|it| it.1));
        };
        let Some((supply, pieces)) = next else {
            return Box::pin(self.finish()).await.map(|()| None);
        };
        if matches!(self.check, Check::Unneeded) && supply != Supply::Sealed {
            self.check = if (at..self.range.end) == (0..file.size) {
                Check::Inline(Box::new(digest.hasher(file.size)))
            } else {
                let completes = Box::pin(completes(file, &self.range, self.extent)).await;
                Check::Deferred {
                    verdict: completes.then(|| verify(file)),
                    bypassed: None,
                }
            };
        }
        let hasher = match &mut self.check {
            Check::Unneeded => None,
            Check::Inline(hasher) => Some(hasher),
            Check::Deferred { bypassed, .. } => {
                if supply == Supply::Upstream && bypassed.is_none() {
                    *bypassed = Some((at, Box::default()));
                }
                bypassed.as_mut().map(|(_, hasher)| hasher)
            }
        };
        if let Some(hasher) = hasher {
            Box::pin(file.files.hashing.update(hasher, &pieces)).await;
        }
        Ok(Some(pieces))
    }

    async fn finish(&mut self) -> Result<(), MirrorError> {
        let file = &self.file;
        match std::mem::replace(&mut self.check, Check::Unneeded) {
            Check::Unneeded if file.size > 0 => Ok(()),
            Check::Unneeded => {
                let empty = file.digest.as_ref().map(|it| it.hasher(0).finish());
                (empty == file.digest)
                    .then_some(())
                    .ok_or(MirrorError::Mismatch)
            }
            Check::Inline(hasher) => {
                if Some(hasher.finish()) != file.digest {
                    return Err(file.reject(self.source.object.as_ref()).await);
                }
                drop(seal(file));
                Ok(())
            }
            Check::Deferred { verdict, bypassed } => {
                match verdict {
                    Some(verdict) => match verdict.await {
                        // This read may have joined a check just as it was abandoned, or one that
                        // failed with another client's credentials.
                        Err(MirrorError::Overloaded | MirrorError::Upstream(_)) => {
                            verify(file).await?;
                        }
                        verdict => verdict?,
                    },
                    None if self.extent == Extent::Inner => {}
                    None => check_if_stored(file).await?,
                }
                if let Some((start, hasher)) = bypassed
                    && let Ok(Cached {
                        object,
                        is_sealed: true,
                        ..
                    }) = file.find(Need::Optional).await
                    && let stored = object.read_stored(start..self.range.end)
                    && let Ok(sealed) = hash(file, Hasher::default(), stored).await
                    && sealed != hasher.finish()
                {
                    return Err(file.reject(None).await);
                }
                file.check_not_rejected(false).await
            }
        }
    }
}

/// Returns whether a client is taken to have the whole file after reading `range`.
async fn completes(file: &File, range: &Range<u64>, extent: Extent) -> bool {
    // Lazy pullers read a layer's footer as if they resumed its download. Unlike a hub's clients,
    // those of a registry check digests themselves.
    let is_hub = file.files.upstream.spec.kind == MirrorKind::HuggingFace;
    *range == (0..file.size) || extent == Extent::Rest && (is_hub || file.was_rejected().await)
}

/// Verifies the file if all of its pages are stored, as they are after a client's last range.
async fn check_if_stored(file: &Arc<File>) -> Result<(), MirrorError> {
    // This is enough to store the pages that have arrived. It is not meant for those that the
    // upstream is still sending.
    let wait = file.files.storage.timeout() / 4;
    match stored_pages(file, wait).await {
        // A check in progress may have begun before this read fetched its pages.
        Some(_) => _ = seal(file).await? || seal(file).await?,
        None => drop(seal(file)),
    }
    Ok(())
}

/// Returns the pages of the file if all are stored. Waits up to `wait` if the others are all being
/// fetched.
async fn stored_pages(file: &File, wait: Duration) -> Option<Cached> {
    let deadline = clock::now() + wait;
    let mut backoff = POLL;
    loop {
        let found = file.find(Need::Optional).await.ok()?;
        let state = found.object.state();
        if state.newest.is_some() {
            return Some(found);
        } else if state.missing > 0 || clock::now() >= deadline {
            return None;
        }
        backoff.sleep().await;
    }
}

async fn hash(file: &File, mut hasher: Hasher, mut chunks: Chunks) -> Result<Digest, PageError> {
    while let Some(pieces) = chunks.try_next().await? {
        file.files.hashing.update(&mut hasher, &pieces).await;
    }
    Ok(hasher.finish())
}

/// Waits for one of `permits` if the file is large.
async fn permit<'a>(file: &File, permits: &'a Semaphore) -> Option<SemaphorePermit<'a>> {
    if file.size <= PAGE_BYTES {
        return None;
    }
    permits.acquire().await.ok()
}

/// Verifies the whole file, and fetches what is missing for that. It stops once nobody waits for it.
fn verify(file: &Arc<File>) -> Outcome<()> {
    let (files, key, file) = (&file.files, file.key.clone(), file.clone());
    let work = async move {
        let (Some(digest), false) = (&file.digest, seal(&file).await?) else {
            return Ok(());
        };
        let _permit = permit(&file, &file.files.verifying_permits).await;
        let mut read = CheckedRead::new(file.clone(), 0..file.size, Extent::Last);
        read.source.is_shared = true;
        // Even if the file has been sealed since, because a deferred check would wait for this one.
        read.check = Check::Inline(Box::new(digest.hasher(file.size)));
        while file.files.verifying.is_awaited(&file.key) {
            if read.next().await?.is_none() {
                return Ok(());
            }
        }
        Err(MirrorError::Overloaded)
    };
    files.verifying.run(key, work.boxed())
}

/// Verifies and seals the file if all of its pages are stored, or are about to be. The result is
/// `false` if they are not.
fn seal(file: &Arc<File>) -> Outcome<bool> {
    let (files, key, file) = (&file.files, file.key.clone(), file.clone());
    let work = async move {
        let object = match stored_pages(&file, STORE_WAIT).await {
            Some(found) if found.is_sealed => return Ok(true),
            Some(found) => found.object,
            None => return Ok(false),
        };
        let (Some(digest), _permit) = (
            &file.digest,
            permit(&file, &file.files.sealing_permits).await,
        ) else {
            return Ok(false);
        };
        let stored = object.read_stored(0..file.size);
        match hash(&file, digest.hasher(file.size), stored).await {
            Ok(actual) if actual == *digest => file.seal(&object),
            Ok(_) => return Err(file.reject(Some(&object)).await),
            Err(_) => return Ok(false),
        }
        Ok(true)
    };
    files.sealing.run(key, work.boxed())
}
