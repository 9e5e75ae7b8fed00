//! Makes sure that no client gets all of a file that does not match its digest.
//!
//! A read of a whole file hashes what it sends. A read that resumes or completes a file waits for
//! a hash of all of it, which is computed once for all such reads.

use std::{ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt, TryStreamExt};
use infinicache_host::{backoff::Backoff, clock};
use infinicache_pages::{Chunks, PageError};
use infinicache_wire::pages::PAGE_BYTES;
use tokio::{sync::SemaphorePermit, time};

use crate::{
    digest::{Digest, Hasher},
    error::MirrorError,
    file::{Cached, File},
    shared_work::Outcome,
    source::{Source, Supply},
    storage::Need,
};

/// How long sealing waits for pages that are being fetched, and how often it asks.
const STORE_WAIT: Duration = Duration::from_secs(20);
const POLL: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(250));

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
    /// True if the client has, or will have, the whole file afterwards.
    completes: bool,
    source: Source,
    check: Check,
}

impl CheckedRead {
    pub(crate) fn new(file: Arc<File>, range: Range<u64>, is_resumed: bool) -> Self {
        Self {
            completes: is_resumed || range == (0..file.size),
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
                Check::Deferred {
                    verdict: self.completes.then(|| verify(file)),
                    bypassed: None,
                }
            };
        }
        match &mut self.check {
            Check::Unneeded => {}
            Check::Inline(hasher) => hasher.update(&pieces),
            Check::Deferred { bypassed, .. } => {
                if supply == Supply::Upstream && bypassed.is_none() {
                    *bypassed = Some((at, Box::default()));
                }
                bypassed.iter_mut().for_each(|it| it.1.update(&pieces));
            }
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
                    Some(verdict) => verdict.await?,
                    None => {
                        // A check in progress may have begun before this read fetched its pages.
                        _ = seal(file).await? || seal(file).await?;
                    }
                }
                if let Some((start, hasher)) = bypassed
                    && let Ok(Cached {
                        object,
                        is_sealed: true,
                    }) = file.find(Need::Optional).await
                    && let Ok(sealed) =
                        hash(Hasher::default(), object.read_stored(start..self.range.end)).await
                    && sealed != hasher.finish()
                {
                    return Err(file.reject(None).await);
                }
                file.check_not_rejected(false).await
            }
        }
    }
}

async fn hash(mut hasher: Hasher, mut chunks: Chunks) -> Result<Digest, PageError> {
    while let Some(pieces) = chunks.try_next().await? {
        hasher.update(&pieces);
    }
    Ok(hasher.finish())
}

/// Waits until a large file may be hashed.
async fn turn(file: &File) -> Option<SemaphorePermit<'_>> {
    if file.size <= PAGE_BYTES {
        return None;
    }
    file.files.turns.acquire().await.ok()
}

/// Verifies the whole file, and fetches what is missing for that.
fn verify(file: &Arc<File>) -> Outcome<()> {
    let (files, key, file) = (&file.files, file.key.clone(), file.clone());
    let work = async move {
        if seal(&file).await? {
            return Ok(());
        }
        let _turn = turn(&file).await;
        let mut read = CheckedRead::new(file.clone(), 0..file.size, false);
        while read.next().await?.is_some() {}
        Ok(())
    };
    files.verifying.run(key, work.boxed())
}

/// Verifies and seals the file if all of its pages are stored, or are about to be. The result is
/// `false` if they are not.
fn seal(file: &Arc<File>) -> Outcome<bool> {
    let (files, key, file) = (&file.files, file.key.clone(), file.clone());
    let work = async move {
        let (deadline, mut polls) = (clock::now() + STORE_WAIT, 0);
        let object = loop {
            match file.find(Need::Optional).await {
                Ok(found) if found.is_sealed => return Ok(true),
                Ok(found) if found.object.state().newest.is_some() => break found.object,
                Ok(found) if found.object.state().missing == 0 && clock::now() < deadline => {}
                _ => return Ok(false),
            }
            time::sleep(POLL.wait(polls)).await;
            polls += 1;
        };
        let (Some(digest), _turn) = (&file.digest, turn(&file).await) else {
            return Ok(false);
        };
        match hash(digest.hasher(file.size), object.read_stored(0..file.size)).await {
            Ok(actual) if actual == *digest => file.seal(&object),
            Ok(_) => return Err(file.reject(Some(&object)).await),
            Err(_) => return Ok(false),
        }
        Ok(true)
    };
    files.sealing.run(key, work.boxed())
}
