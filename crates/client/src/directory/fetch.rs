//! Brings a directory up to date with its source.

use std::{
    convert::Infallible,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use infinicache_host::{backoff::Backoff, boxed, clock, random, task};
use tokio::time;

use super::{
    destination::{self, Survey},
    fill::{PROGRESS_INTERVAL, cannot},
    manifest::{Manifest, total_size},
    options::{DirectoryOptions, Event},
    source::Source,
    workspace::{Attempt, Heartbeat, Workspace},
};
use crate::{
    buckets::handle::BucketClient,
    error::{Error, ErrorKind},
    tasks::blocking,
};

/// How often a fetch starts again because its source has changed. The delays add up to about 3 s, which is longer
/// than a save takes from its first small file to its index.
const RESTARTS: u32 = 5;
const RESTART_DELAY: Backoff =
    Backoff::new(Duration::from_millis(100), Duration::from_secs(2)).with_jitter();

const LOCK_DELAY: Backoff = Backoff::new(Duration::from_millis(5), PROGRESS_INTERVAL);

/// The number of files that are synced concurrently, so that they share the commits of the file system's journal.
const CONCURRENT_SYNCS: usize = 16;

impl BucketClient {
    /// Makes `path` a directory with the files of `source`, and returns their description.
    ///
    /// See [`Source::new`] for the names of sources, and [`Source::fetch`] for the guarantees and errors.
    pub async fn fetch_directory(
        &self,
        source: &str,
        path: impl AsRef<Path>,
        options: DirectoryOptions,
    ) -> Result<Manifest, Error> {
        let source = Source::new(self, source, options)?;
        source.fetch(path.as_ref()).await
    }
}

/// How far the holder of the lock has come.
#[derive(Default)]
struct Progress {
    done: Arc<AtomicU64>,
    total: AtomicU64,
}

impl Source {
    /// Makes `path` a directory with the files that [`Self::resolve`] returns.
    ///
    /// The directory appears or changes in one step, so it is never partial or mixed, whatever ends the call. Only
    /// files that it lacks are fetched, and only by one of the callers that name it concurrently.
    ///
    /// `path` must be absent, empty, or the result of an earlier call, and its parent must be writable. Files that
    /// others have added or changed there are kept. The hidden file `.infinicache.json` tells them apart.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::resolve`], even if the directory is current. Returns [`ErrorKind::InvalidInput`] if a name
    /// would leave the directory or `path` is a mount point, and [`ErrorKind::Io`] if the disk is full or a file that
    /// something else has written is in the way.
    pub async fn fetch(&self, path: &Path) -> Result<Manifest, Error> {
        let mut backoff = RESTART_DELAY;
        loop {
            match self.fetch_once(path).boxed().await {
                Err(error)
                    if error.kind() == ErrorKind::PreconditionFailed
                        && backoff.failures() < RESTARTS =>
                {
                    backoff.sleep().await;
                }
                result => return result,
            }
        }
    }

    #[boxed]
    async fn fetch_once(&self, path: &Path) -> Result<Manifest, Error> {
        // The survey comes first, so that any version that appears later is noticed as a change.
        // It fails if another caller replaces the directory meanwhile, so only a later one may refuse.
        let before = survey(path.to_owned()).await.ok();
        let manifest = self.resolve_whole().await?;
        // A current copy needs no lock, and so may be on a read-only volume.
        if before.as_ref().is_some_and(|it| it.is_current(&manifest)) {
            return Ok(manifest);
        }
        let path = path.to_owned();
        let destination = blocking(move || {
            let destination = destination::locate(&path)?;
            destination::check_replaceable(&destination)?;
            Ok(destination)
        });
        let workspace = Arc::new(self.lock(destination.await?).await?);
        let progress = Progress::default();
        let result = tokio::select! {
            biased;
            result = self.replace(&workspace, before, manifest, &progress) => result,
            never = beat(&workspace, &progress) => match never {},
        };
        // Deleting a terabyte takes a while.
        let _ = task::spawn_blocking(move || drop(workspace)).await;
        result
    }

    /// Resolves, and refuses a source that cannot become a complete directory.
    async fn resolve_whole(&self) -> Result<Manifest, Error> {
        let manifest = self.resolve().await?;
        manifest.check()?;
        Ok(manifest)
    }

    /// Waits for the lock for as long as its holder runs. That has its own deadlines.
    async fn lock(&self, destination: PathBuf) -> Result<Workspace, Error> {
        let mut last = Heartbeat::default();
        let mut heard_at = clock::now();
        let mut backoff = LOCK_DELAY;
        loop {
            let path = destination.clone();
            let attempt = move || Workspace::try_lock(&path).map_err(cannot("write beside", &path));
            let heartbeat = match blocking(attempt).await? {
                Attempt::Locked(workspace) => return Ok(workspace),
                Attempt::Busy(heartbeat) => heartbeat,
            };
            if heartbeat != last {
                last = heartbeat;
                heard_at = clock::now();
                let Heartbeat { done, total, .. } = heartbeat;
                self.report(Event::Progress { done, total });
            } else if clock::now() - heard_at > self.client().options().deadline {
                let text = format!("the process that is fetching {destination:?} has stopped");
                return Err(Error::new(ErrorKind::TimedOut, text));
            }
            backoff.sleep().await;
        }
    }

    async fn replace(
        &self,
        workspace: &Arc<Workspace>,
        before: Option<Survey>,
        mut manifest: Manifest,
        progress: &Progress,
    ) -> Result<Manifest, Error> {
        let clear = |workspace: &Workspace| {
            let cleared = workspace.clear();
            cleared.map_err(cannot("delete", &workspace.staging()))
        };
        in_workspace(workspace, clear).await?;
        let survey = survey(workspace.destination().to_owned()).await?;
        // Another caller may have published a version that is newer than the manifest.
        if !survey.is_current(&manifest) && before.as_ref() != Some(&survey) {
            manifest = self.resolve_whole().await?;
        }
        if survey.is_current(&manifest) {
            return Ok(manifest);
        }

        let manifest = Arc::new(manifest);
        let staged = manifest.clone();
        let stage = move |workspace: &Workspace| destination::stage(workspace, &survey, &staged);
        let needed = in_workspace(workspace, stage).await?;
        progress.total.store(total_size(&needed), Relaxed);
        let staging = workspace.staging();
        self.fill_counting(&needed, &staging, progress.done.clone())
            .await?;
        let seals = stream::iter(needed).map(|file| {
            let path = staging.join(file.name);
            let seal =
                move |_: &Workspace| destination::seal(&path).map_err(cannot("write", &path));
            in_workspace(workspace, seal)
        });
        let seals = seals.buffer_unordered(CONCURRENT_SYNCS).try_collect::<()>();
        seals.boxed().await?;

        let published = manifest.clone();
        let publish = move |workspace: &Workspace| {
            destination::publish(workspace, &published)?;
            // This deletes the old version while the heartbeat still runs. If it fails, the next caller tries.
            let _ = workspace.clear();
            Ok(())
        };
        in_workspace(workspace, publish).await?;
        Ok(Arc::unwrap_or_clone(manifest))
    }
}

async fn beat(workspace: &Arc<Workspace>, progress: &Progress) -> Infallible {
    let mut number = u64::from(random::u32().unwrap_or(0));
    loop {
        time::sleep(PROGRESS_INTERVAL).await;
        number += 1;
        // This only reaches the page cache. On another thread, it could keep the workspace beyond the call's end.
        // On a full disk it fails, and so does the fill.
        let _ = workspace.beat(Heartbeat {
            number,
            done: progress.done.load(Relaxed),
            total: progress.total.load(Relaxed),
        });
    }
}

async fn survey(path: PathBuf) -> Result<Survey, Error> {
    blocking(move || Survey::of(&path)).await
}

/// Runs a blocking step, which keeps the lock until it ends, even after a cancellation.
async fn in_workspace<T: Send + 'static>(
    workspace: &Arc<Workspace>,
    step: impl FnOnce(&Workspace) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let workspace = workspace.clone();
    blocking(move || step(&workspace)).await
}
