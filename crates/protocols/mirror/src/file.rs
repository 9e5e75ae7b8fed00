//! A file, manifest or blob that a client may read, and what the cache knows about it.
//!
//! Its pages belong to one repository, so no other can store bytes in them. Once they are all
//! stored and match the digest, a *seal* names them. Reads under a seal hash nothing, and never
//! store anything, so the public repositories of an upstream share their seals.

use std::{
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
    time::Instant,
};

use infinicache_engine::Error;
use infinicache_host::{clock, hash::HashMap};
use infinicache_remote::{LeaderClient, SuppliedObject};
use infinicache_wire::{
    Version, contents::FileLabel, pages::KEEP_RESPONSES_WITHOUT_PAGES, read_sources::SourceBytes,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tracing::warn;

use crate::{
    digest::Digest,
    error::MirrorError,
    fetcher::{Downloads, Fetcher, Location},
    hashing::Hashing,
    metrics::MirrorMetrics,
    response::MetadataResponse,
    shared_work::SharedWork,
    storage::{Need, Storage},
    upstream::Upstream,
};

/// How long a file that did not match its digest cannot be resumed. Its pages are deleted, so the
/// leader may keep the note of the rejection no longer than this.
const REJECTED_FOR: Duration = KEEP_RESPONSES_WITHOUT_PAGES;

/// The number of large files that are verified at a time, and the number that are sealed.
const MAX_VERIFYING: usize = 8;

/// How long sealed pages are read without asking the leader. They cannot change, but only a lookup
/// protects them from eviction.
const SEALED_FOR: Duration = Duration::from_secs(1);

/// The maximum number of files whose sealed pages are remembered.
const MAX_SEALED: usize = 128;

/// What the reads of one upstream's files share.
pub(crate) struct Files {
    pub(crate) upstream: Arc<Upstream>,
    pub(crate) storage: Arc<Storage>,
    pub(crate) metrics: MirrorMetrics,
    downloads: Downloads,
    /// When a file was last found to lack pages.
    last_miss: Mutex<Option<Instant>>,
    /// The sealed pages that were found recently, and until when they are used, by the key of the file.
    sealed: Mutex<HashMap<String, (SuppliedObject, Instant)>>,
    pub(crate) verifying: SharedWork<String, ()>,
    pub(crate) sealing: SharedWork<String, bool>,
    pub(crate) verifying_permits: Semaphore,
    pub(crate) sealing_permits: Semaphore,
    pub(crate) hashing: Hashing,
}

impl Files {
    pub(crate) fn new(
        upstream: Arc<Upstream>,
        storage: Arc<Storage>,
        metrics: MirrorMetrics,
    ) -> Arc<Self> {
        Arc::new(Self {
            upstream,
            storage,
            metrics,
            downloads: Downloads::default(),
            last_miss: Mutex::default(),
            sealed: Mutex::default(),
            verifying: SharedWork::default(),
            sealing: SharedWork::default(),
            verifying_permits: Semaphore::new(MAX_VERIFYING),
            sealing_permits: Semaphore::new(MAX_VERIFYING),
            hashing: Hashing::default(),
        })
    }

    /// Records that a file lacks pages. The leader may have dropped the responses about it, which
    /// this process would not store again for as long as its own copies are fresh.
    fn record_miss(&self) {
        let now = clock::now();
        let previous = self.last_miss.lock().replace(now);
        // The leader drops nothing so soon after the declaration that found the previous miss.
        if previous.is_none_or(|at| now - at > KEEP_RESPONSES_WITHOUT_PAGES / 2) {
            self.storage.restore_copies(self.upstream.spec.auth_ttl);
        }
    }

    /// Returns the file at `location`, which the upstream has allowed its caller to read with `metadata`.
    /// Without a digest, the path must name bytes that never change. `name` is its path in the
    /// repository, or empty for a blob.
    pub(crate) fn open(
        self: &Arc<Self>,
        location: Location,
        name: String,
        digest: Option<Digest>,
        metadata: &MetadataResponse,
    ) -> Arc<File> {
        let is_public = metadata.is_public;
        let (upstream, repository) = (&self.upstream, &*location.caller.repository);
        let content = digest
            .as_ref()
            .map_or_else(|| location.path.clone(), Digest::to_text);
        let size = location.size.to_string();
        let key = upstream.key("file", &[repository, &content, &size]);
        let scope = if is_public { "" } else { repository };
        Arc::new(File {
            files: self.clone(),
            seal_key: upstream.key("seal", &[scope, &content, &size]),
            rejection_key: upstream.key("rejection", &[&key]),
            group: upstream.id_of(repository),
            label: FileLabel {
                model: upstream.model_name(repository),
                path: name,
                digest: digest.as_ref().map(Digest::to_text).unwrap_or_default(),
                is_public,
                denial_key: upstream.denial_key(repository),
            },
            size: location.size,
            digest,
            has_begun: AtomicBool::new(false),
            opened_ms: clock::unix_ms(),
            fetcher: Fetcher::new(
                upstream.clone(),
                &self.downloads,
                key.clone(),
                location,
                metadata,
            ),
            key,
        })
    }
}

/// One client's view of a file.
pub(crate) struct File {
    pub(crate) files: Arc<Files>,
    pub(crate) key: String,
    pub(crate) seal_key: String,
    rejection_key: String,
    /// The ID of its repository.
    group: u64,
    label: FileLabel,
    pub(crate) size: u64,
    pub(crate) digest: Option<Digest>,
    pub(crate) fetcher: Arc<Fetcher>,
    /// True once the client has been sent a status.
    pub(crate) has_begun: AtomicBool,
    opened_ms: u64,
}

/// The pages of a file.
pub(crate) struct Cached {
    pub(crate) object: SuppliedObject,
    pub(crate) is_sealed: bool,
    /// The key of `object`.
    pub(crate) key: String,
}

/// The pages that were found to match a digest.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct Seal {
    key: String,
    record: Version,
    newest: Version,
}

impl Seal {
    /// Returns the seal that the object `key` would have, if all of its pages are stored.
    fn of(key: &str, object: &SuppliedObject) -> Option<Self> {
        Some(Self {
            key: key.to_owned(),
            record: object.state().record.id,
            newest: object.state().newest?,
        })
    }

    fn decode(entry: &MetadataResponse) -> Option<Self> {
        serde_json::from_slice(&entry.body).ok()
    }
}

impl File {
    /// Counts a response with the file. `is_hit` is true if all of the file was cached.
    pub(crate) fn count_response(&self, is_hit: bool) {
        self.files.metrics.record_read(is_hit);
        if let Some((leader, key)) = self.statistics() {
            leader.report_response(&key, is_hit);
        }
    }

    /// Counts bytes of the file that a client has got.
    pub(crate) fn count_delivered(&self, bytes: SourceBytes) {
        if let Some((leader, key)) = self.statistics() {
            leader.report_delivered(&key, bytes);
        }
    }

    /// Counts bytes that the upstream has sent past the cache.
    pub(crate) fn count_bypassed(&self, bytes: u64) {
        self.files.metrics.bypassed.inc_by(bytes);
        if let Some((leader, key)) = self.statistics() {
            leader.report_fetched(None, &key, bytes);
        }
    }

    /// Returns the leader that counts the file's reads, and the file's key there.
    fn statistics(&self) -> Option<(&LeaderClient, bytes::Bytes)> {
        Some((self.files.storage.statistics()?, self.key.clone().into()))
    }

    /// Returns the repository's own pages of the file.
    pub(crate) async fn declare(&self, need: Need) -> Result<SuppliedObject, Error> {
        let object = self.declare_at(&self.key, Some(&self.label), need).await?;
        if object.state().missing > 0 {
            self.files.record_miss();
        }
        Ok(object)
    }

    /// Returns the pages under `key`, which may be another repository's for the same file.
    async fn declare_at(
        &self,
        key: &str,
        label: Option<&FileLabel>,
        need: Need,
    ) -> Result<SuppliedObject, Error> {
        let origin = self.files.upstream.id();
        let storage = &self.files.storage;
        let declaring = storage.declare(key, origin, self.size, self.group, label, need);
        declaring.await
    }

    /// Returns sealed pages of the file if there are any, and otherwise the repository's own.
    pub(crate) async fn find(&self, need: Need) -> Result<Cached, Error> {
        let (storage, object) = (&self.files.storage, self.declare(need).await?);
        let own = Seal::of(&self.key, &object);
        let is_own = |entry: &MetadataResponse| own.is_some() && Seal::decode(entry) == own;
        let entry = storage.get_unless(&self.seal_key, is_own).await;
        let seal = entry.and_then(|it| Seal::decode(&it));
        if let Some(seal) = seal.as_ref().filter(|it| it.key != self.key) {
            let other = self.declare_at(&seal.key, None, need).await?;
            if Seal::of(&seal.key, &other).as_ref() == Some(seal) {
                let is_sealed = true;
                return Ok(Cached {
                    object: other,
                    key: seal.key.clone(),
                    is_sealed,
                });
            }
        }
        let is_sealed = own.is_some() && seal == own;
        Ok(Cached {
            object,
            is_sealed,
            key: self.key.clone(),
        })
    }

    /// Like [`Self::find`], but reuses a recent result. Returns the pages, and whether they are sealed.
    pub(crate) async fn find_recent(&self, need: Need) -> Result<(SuppliedObject, bool), Error> {
        let now = clock::now();
        if let Some((object, _)) = self
            .files
            .sealed
            .lock()
            .get(&self.key)
            .filter(|it| now < it.1)
        {
            return Ok((object.clone(), true));
        }
        let found = self.find(need).await?;
        let mut sealed = self.files.sealed.lock();
        sealed.retain(|_, it| now < it.1);
        if found.is_sealed && sealed.len() < MAX_SEALED {
            sealed.insert(self.key.clone(), (found.object.clone(), now + SEALED_FOR));
        }
        Ok((found.object, found.is_sealed))
    }

    /// Makes the next read ask the leader, because the sealed pages could not be read.
    pub(crate) fn forget_sealed(&self) {
        self.files.sealed.lock().remove(&self.key);
    }

    /// Records that the stored pages of the repository's own `object` match the digest.
    pub(crate) fn seal(&self, object: &SuppliedObject) {
        let seal = Seal::of(&self.key, object).and_then(|it| serde_json::to_vec(&it).ok());
        if let Some(seal) = seal {
            let entry = Arc::new(MetadataResponse::note(seal.into()));
            self.files.storage.put(self.seal_key.clone(), entry);
        }
    }

    /// Deletes the pages of `object`, from which bytes with another digest were read.
    pub(crate) async fn reject(&self, object: Option<&SuppliedObject>) -> MirrorError {
        let (files, digest) = (&self.files, self.digest.as_ref().map(Digest::to_text));
        let upstream = files.upstream.spec.upstream();
        warn!(
            event = "mirror_digest_mismatch",
            upstream, digest, "content does not match its digest; deleting it"
        );
        files.metrics.mismatches.inc();
        let entry = Arc::new(MetadataResponse::note(bytes::Bytes::new()));
        files.storage.put(self.rejection_key.clone(), entry);
        if let Some(object) = object {
            // If this fails, the pages still have no seal, and their next reader deletes them.
            clock::within(files.storage.timeout(), object.discard()).await;
        }
        MirrorError::Mismatch
    }

    /// Returns whether the file is known to have failed its check before.
    pub(crate) async fn was_rejected(&self) -> bool {
        let storage = &self.files.storage;
        let rejection = storage.get_unless(&self.rejection_key, |_| true).await;
        rejection.is_some()
    }

    /// Fails if this read may have sent wrong bytes. With `continues`, also fails if the client may
    /// have received some from an earlier one.
    pub(crate) async fn check_not_rejected(&self, continues: bool) -> Result<(), MirrorError> {
        let applies = |it: &MetadataResponse| {
            it.at_ms >= self.opened_ms || continues && it.is_within(REJECTED_FOR)
        };
        match self
            .files
            .storage
            .get_unless(&self.rejection_key, applies)
            .await
        {
            Some(rejection) if applies(&rejection) => Err(MirrorError::Mismatch),
            _ => Ok(()),
        }
    }
}
