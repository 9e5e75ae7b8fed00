//! Authorizes a volume with its own Secret, and fetches the files that the host lacks.
//!
//! Volumes share files, but never credentials or errors: each fetches with its own client what no other is fetching,
//! and takes over from one that fails.

#[cfg(test)]
mod tests;

use std::{
    collections::HashMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use infinicache_client::{
    BucketClient, BucketOptions, ErrorKind, ListOptions, Name,
    directory::{DirectoryOptions, Event, Manifest, Source},
    load::Meter,
};
use infinicache_daemon::units::format_size;
use infinicache_host::backoff::Backoff;
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, watch},
    time::{self, Instant},
};
use tracing::warn;

use crate::{
    blocking::blocking,
    caches::Caches,
    failure::Failure,
    ledger::{StoredFile, hash},
    metrics::PluginMetrics,
    request::VolumeRequest,
    store::{Batch, FileStore, Hold},
    volumes::VolumeRecord,
};

/// The batches that one cache supplies concurrently to the volumes of one size class, which take turns. Each has up to
/// 384 MiB in transit, and the small classes less, so a cache takes at most 1.7 GiB of memory.
const BATCHES_PER_CLASS: usize = 2;

/// How often a volume starts again because its source has changed, before the kubelet's longer pauses take over.
const RESTARTS: u32 = 5;
const RESTART_DELAY: Backoff =
    Backoff::new(Duration::from_millis(100), Duration::from_secs(2)).with_jitter();

/// The state that all volumes share while they are prepared.
pub(crate) struct Preparer {
    caches: Caches,
    store: Arc<FileStore>,
    metrics: Arc<PluginMetrics>,
    /// The permits for batches, by the identity of a cache and a size class. A slow cache delays no other.
    permits: Mutex<HashMap<(String, usize), Weak<Semaphore>>>,
}

/// The version that a pod had before its volume lost its mount.
pub(crate) struct Previous {
    pub(crate) cache: String,
    pub(crate) url: String,
    pub(crate) has_tree: bool,
}

/// A volume that may be mounted.
pub(crate) enum Prepared {
    /// The pod may still read the tree that it had.
    Unchanged,
    /// All files are present. They are in the order of `manifest`.
    New {
        record: Box<VolumeRecord>,
        manifest: Manifest,
        hold: Arc<Hold>,
    },
}

/// How far a preparation has come.
#[derive(Default)]
pub(crate) struct FillProgress {
    hold: Mutex<Weak<Hold>>,
    /// Whether it waits for a permit.
    is_queued: AtomicBool,
    /// The end of the hub's latest rate limit.
    limited_until: watch::Sender<Option<Instant>>,
    /// The meter of the volume's client.
    pub(crate) meter: Meter,
}

impl FillProgress {
    /// Returns a sentence for the pod's events.
    pub(crate) fn describe(&self, source: &str) -> String {
        let until = *self.limited_until.borrow();
        if let Some(wait) = until.and_then(|until| until.checked_duration_since(Instant::now())) {
            let seconds = wait.as_secs() + 1;
            return format!(
                "waiting {seconds} s for the end of the hub's rate limit, to fetch {source:?}"
            );
        }
        let state = if self.is_queued.load(Relaxed) {
            "queued behind other volumes on this host, to fetch"
        } else {
            "fetching"
        };
        let hold = self.hold.lock().upgrade();
        match hold.map(|hold| hold.progress()) {
            Some((done, total)) => format!(
                "{state} {source:?}: {} of {}",
                format_size(done),
                format_size(total)
            ),
            None => format!("waiting for the cache to list {source:?}"),
        }
    }
}

/// The reader of one volume's source.
struct Fetcher<'a> {
    volume: &'a VolumeRequest,
    source: Source,
    cache: &'a str,
    /// The bytes of the current batch that have arrived.
    written: Arc<AtomicU64>,
}

impl Preparer {
    pub(crate) fn new(caches: Caches, store: Arc<FileStore>, metrics: Arc<PluginMetrics>) -> Self {
        Self {
            caches,
            store,
            metrics,
            permits: Mutex::default(),
        }
    }

    /// Prepares `volume`. After an error or a cancellation, the batches that are complete stay in the store.
    pub(crate) async fn prepare(
        &self,
        volume: &VolumeRequest,
        previous: Option<Previous>,
        progress: &FillProgress,
    ) -> Result<Prepared, Failure> {
        let limited_until = progress.limited_until.clone();
        let options = BucketOptions::default()
            .meter(&progress.meter)
            .on_rate_limit(move |_, wait| {
                limited_until.send_replace(Some(Instant::now() + wait));
            });
        let cache = self.caches.permit(volume, options).await?;
        // Another cache cannot authorize the files of the first.
        let previous = previous.filter(|previous| previous.cache == cache.identity);
        let recorded = previous.as_ref().map(|previous| &previous.url);
        let name = recorded.unwrap_or(&volume.selection.source);
        let written = Arc::new(AtomicU64::new(0));
        let source = Source::new(&cache.client, name, options_of(volume, written.clone()));
        let fetcher = Fetcher {
            volume,
            source: source.map_err(|error| Failure::of_source(name, &error))?,
            cache: &cache.identity,
            written,
        };
        if previous.is_some_and(|previous| previous.has_tree) {
            let authorized = fetcher.authorize(&cache.client).await;
            authorized.map_err(|error| fetcher.failed(&error))?;
            return Ok(Prepared::Unchanged);
        }
        let mut backoff = RESTART_DELAY;
        loop {
            match self.fetch(&fetcher, progress).await {
                Err(Failure::Changed(_)) if backoff.failures() < RESTARTS => {
                    backoff.sleep().await;
                }
                result => return result,
            }
        }
    }

    async fn fetch(
        &self,
        fetcher: &Fetcher<'_>,
        progress: &FillProgress,
    ) -> Result<Prepared, Failure> {
        // This proves the pod's access, so it comes before any use of the store.
        let resolved = fetcher.source.resolve().await;
        let manifest = resolved.map_err(|error| fetcher.failed(&error))?;
        manifest.check().map_err(|error| fetcher.failed(&error))?;
        let files = fetcher.stored_files(&manifest);
        let store = self.store.clone();
        let hold = Arc::new(blocking(move || store.hold(files)).await?);
        *progress.hold.lock() = Arc::downgrade(&hold);

        tokio::select! {
            biased;
            filled = self.fill(fetcher, &hold, &manifest, progress) => filled?,
            failure = self.store.overdrawn() => return Err(failure),
        }
        if fetcher.source.found_nodes_unreachable() {
            self.metrics.indirect_fills.inc();
            warn!(
                event = "nodes_unreachable",
                source = ?manifest.url,
                "cannot reach the nodes, so the bytes passed through a proxy; check the network policies"
            );
        }
        let record = Box::new(VolumeRecord {
            target: fetcher.volume.target.clone(),
            selection: fetcher.volume.selection.clone(),
            cache: fetcher.cache.to_owned(),
            url: manifest.url.clone(),
            files: hold.files().to_vec(),
        });
        Ok(Prepared::New {
            record,
            manifest,
            hold,
        })
    }

    /// Returns once all files of `hold` are present, whichever volumes have fetched them.
    async fn fill(
        &self,
        fetcher: &Fetcher<'_>,
        hold: &Arc<Hold>,
        manifest: &Manifest,
        progress: &FillProgress,
    ) -> Result<(), Failure> {
        let permits = self.permits_of((fetcher.cache.to_owned(), hold.size_class()));
        loop {
            progress.is_queued.store(true, Relaxed);
            let permit = tokio::select! {
                biased;
                () = hold.completed() => return Ok(()),
                permit = permits.acquire() => permit,
            };
            progress.is_queued.store(false, Relaxed);
            // Subscribing first means that no claim can end unnoticed between the look and the wait.
            let mut claims = hold.watch_claims();
            fetcher.written.store(0, Relaxed);
            if let Some(batch) = hold.claim(&fetcher.written) {
                let mut limits = progress.limited_until.subscribe();
                let filled = tokio::select! {
                    biased;
                    bytes = fetcher.fill(batch, manifest) => Some(bytes?),
                    // A batch that waited would keep its files and its permit from other volumes for minutes.
                    _ = limits.changed() => None,
                };
                drop(permit);
                self.metrics.fetched.inc_by(filled.unwrap_or(0));
                let until = *limits.borrow();
                if let Some(until) = until.filter(|_| filled.is_none()) {
                    tokio::select! {
                        biased;
                        () = hold.completed() => {}
                        () = time::sleep_until(until) => {}
                    }
                }
            } else if !hold.is_complete() {
                drop(permit);
                // Each claim has the library's deadlines.
                let _ = claims.changed().await;
            }
        }
    }

    fn permits_of(&self, queue: (String, usize)) -> Arc<Semaphore> {
        let mut all = self.permits.lock();
        all.retain(|_, permits| permits.strong_count() > 0);
        all.get(&queue).and_then(Weak::upgrade).unwrap_or_else(|| {
            let permits = Arc::new(Semaphore::new(BATCHES_PER_CLASS));
            all.insert(queue, Arc::downgrade(&permits));
            permits
        })
    }
}

impl Fetcher<'_> {
    fn failed(&self, error: &infinicache_client::Error) -> Failure {
        Failure::of_source(&self.volume.selection.source, error)
    }

    /// Checks that the pod may still read the version that it has, which need not exist any more.
    async fn authorize(&self, client: &BucketClient) -> Result<(), infinicache_client::Error> {
        match self.source.resolve().await {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            resolved => return resolved.map(drop),
        }
        // Any server can say that something is missing, and a hub says it to those who may not see it. So only a
        // request that succeeds counts.
        match Name::parse(&self.volume.selection.source)? {
            Name::Repository(repository) => {
                let whole = format!("hf://{}", repository.full_name());
                let whole = Source::new(client, &whole, token_of(self.volume))?;
                whole.resolve().await.map(drop)
            }
            name => {
                let bucket = client.bucket(name.object().expect("the source is valid").bucket);
                match bucket.list(&ListOptions::default().limit(1)).await {
                    // A gateway tells this only to a key that has the grant.
                    Err(error) if error.kind() == ErrorKind::NotFound => {
                        client.list_buckets().await.map(drop)
                    }
                    listed => listed.map(drop),
                }
            }
        }
    }

    /// Names the files of `manifest` for the store.
    ///
    /// A digest alone would let a tenant get the file of another by listing that digest in its own cache or repository.
    /// So files are shared only between versions and selections of one path in one cache.
    fn stored_files(&self, manifest: &Manifest) -> Vec<StoredFile> {
        let repository = self.volume.selection.repository();
        let files = manifest.files.iter().map(|file| {
            let path = match &repository {
                Some(repository) => {
                    let in_repository = format!("{}/{}", repository.path, file.name);
                    let name = repository.full_name();
                    format!("hf://{name}@/{}", in_repository.trim_start_matches('/'))
                }
                None => format!("s3://{}", file.path),
            };
            StoredFile {
                id: hash(&[self.cache, &path, &file.version(), &file.size.to_string()]),
                size: file.size,
            }
        });
        files.collect()
    }

    /// Fetches and stores a batch of the files of `manifest`. Returns its bytes.
    async fn fill(&self, batch: Batch, manifest: &Manifest) -> Result<u64, Failure> {
        let files = Vec::from_iter(
            batch
                .indexes
                .iter()
                .map(|&index| manifest.files[index].clone()),
        );
        let names = Vec::from_iter(files.iter().map(|file| file.name.clone()));
        let staged = blocking(move || batch.stage(names)).await;
        let staged = staged.map_err(Failure::cannot("create a file"))?;
        let filled = self.source.fill(&files, staged.directory()).await;
        filled.map_err(|error| self.failed(&error))?;
        let committed = blocking(move || staged.commit()).await;
        committed.map_err(Failure::cannot("store a file"))?;
        Ok(files.iter().map(|file| file.size).sum())
    }
}

fn options_of(volume: &VolumeRequest, written: Arc<AtomicU64>) -> DirectoryOptions {
    let mut options = token_of(volume).on_event(move |event| {
        if let Event::Progress { done, .. } = event {
            written.store(done, Relaxed);
        }
    });
    for pattern in &volume.selection.include {
        options = options.include(pattern);
    }
    for pattern in &volume.selection.exclude {
        options = options.exclude(pattern);
    }
    options
}

/// Returns the options that have only the hub's token of `volume`.
fn token_of(volume: &VolumeRequest) -> DirectoryOptions {
    match &volume.login.hub_token {
        Some(token) => DirectoryOptions::default().hub_token(token),
        None => DirectoryOptions::default(),
    }
}
