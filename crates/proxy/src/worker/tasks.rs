//! Moves the bytes of one task, with the functions that the leader uses for its own.

use std::{
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use infinicache_cache::{PartBody, Policies};
use infinicache_engine::{Budget, Version};
use infinicache_host::clock;
use infinicache_http::Store;
use infinicache_mirror::warm::{Item, WarmError, Warmer};
use infinicache_origin::{Origin, UploadBody};
use infinicache_remote::NodeLinks;
use infinicache_wire::{
    control::StoredExtent,
    transfers::{OriginObject, Outcome, Report, Task},
};

use crate::pins::Sources;

/// How long only the leader contacts an upstream that has throttled a worker's mirror.
const MIRROR_PAUSE: Duration = Duration::from_secs(60);

const OTHER_ORIGIN: &str = "this process has another origin for the key";

/// The resources that the tasks of a worker share.
pub(super) struct Runner {
    pub(super) store: Store,
    pub(super) policies: Arc<Policies>,
    pub(super) sources: Sources,
    pub(super) budget: Budget,
    pub(super) nodes: NodeLinks,
}

/// The state of a running task.
pub(super) struct Progress {
    task: Version,
    began: Instant,
    bytes: AtomicU64,
    origin: OnceLock<Arc<Origin>>,
    pause: OnceLock<Duration>,
}

impl Progress {
    pub(super) fn new(task: Version) -> Self {
        Self {
            task,
            began: clock::now(),
            bytes: AtomicU64::new(0),
            origin: OnceLock::new(),
            pause: OnceLock::new(),
        }
    }

    pub(super) fn report(&self, outcome: Option<Outcome>) -> Report {
        let pause = self
            .pause
            .get()
            .copied()
            .or_else(|| self.origin.get()?.overloaded_since(self.began));
        Report {
            task: self.task,
            bytes: self.bytes.load(Relaxed),
            pause_ms: pause.map(|pause| pause.as_millis() as u32),
            outcome,
        }
    }
}

impl Runner {
    /// Returns the text for [`Outcome::Done`].
    pub(super) async fn run(&self, task: Task, progress: &Arc<Progress>) -> Result<String> {
        match task {
            Task::Fetch {
                object,
                record,
                index,
                write,
            } => {
                self.origin(&object, progress)?;
                let range = record.page(index);
                let size = range.end - range.start;
                let body = self
                    .policies
                    .read_page(&object, &record, index)
                    .context(OTHER_ORIGIN)?;
                self.nodes.write_page(write, size, body).await?;
            }
            Task::Part {
                object,
                upload,
                number,
                extents,
            } => {
                let origin = self.origin(&object, progress)?;
                let length = extents
                    .iter()
                    .map(|extent| extent.range.end - extent.range.start)
                    .sum();
                let part =
                    PartBody::hash(&self.budget, length, || Ok(self.read(extents.clone()))).await?;
                let progress = progress.clone();
                let body = part.open(move |sent| progress.bytes.store(sent, Relaxed))?;
                return Ok(origin
                    .upload_part_with_md5(&object.name, &upload, number, length, part.md5, body)
                    .await?);
            }
            Task::Rebuild {
                source,
                targets,
                routes,
            } => self.nodes.rebuild(source, &targets, routes).await?,
            Task::Rewrite { source, write } => self.nodes.rewrite(write, source).await?,
            Task::Mirror(target) => {
                let warmer =
                    Warmer::private(&self.sources.mirrors, &self.sources.origins, &self.store)?;
                let fetched = warmer.fetch(&Item::at(target), |_| ()).boxed().await;
                if matches!(&fetched, Err(WarmError::Status(status, _)) if matches!(status.as_u16(), 429 | 503))
                {
                    progress.pause.get_or_init(|| MIRROR_PAUSE);
                }
                fetched?;
            }
        }
        Ok(String::new())
    }

    fn origin(&self, object: &OriginObject, progress: &Progress) -> Result<Arc<Origin>> {
        let origin = self.policies.same_origin(object).context(OTHER_ORIGIN)?;
        Ok(progress.origin.get_or_init(|| origin).clone())
    }

    fn read(&self, extents: Vec<StoredExtent>) -> UploadBody {
        let nodes = self.nodes.clone();
        let open = move |StoredExtent {
                             range,
                             skip,
                             located,
                         }| {
            let chunks = nodes
                .stream(located, skip..skip + (range.end - range.start))
                .map_err(io::Error::other)?;
            io::Result::Ok(chunks.map_err(io::Error::other))
        };
        stream::iter(extents)
            .map(open)
            .try_flatten()
            .map_ok(|pieces| stream::iter(pieces).map(Ok))
            .try_flatten()
            .boxed()
    }
}
