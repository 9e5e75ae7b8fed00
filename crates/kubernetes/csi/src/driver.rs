//! The state of each volume, from its first call to its removal.
//!
//! The kubelet may repeat a call, give up on it, or never make it. So the fetching runs in a task that outlives calls,
//! while a call changes mounts and records on a thread that keeps the volume's lock, and cannot be cancelled halfway.

use std::{
    collections::HashMap,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::{sync::OwnedMutexGuard, time};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use crate::{
    blocking::blocking,
    events::PodEvents,
    failure::Failure,
    metrics::PluginMetrics,
    mounts,
    preparation::{FillProgress, Prepared, Preparer, Previous},
    request::VolumeRequest,
    store::{FileStore, Hold, unless_missing},
    volumes::{VolumeRecord, Volumes},
};

/// The volumes of one host.
pub(crate) struct Driver {
    /// The kubelet's directory of pods.
    pub(crate) pods: PathBuf,
    pub(crate) volumes: Volumes,
    pub(crate) store: Arc<FileStore>,
    pub(crate) preparer: Arc<Preparer>,
    pub(crate) events: Arc<PodEvents>,
    pub(crate) metrics: Arc<PluginMetrics>,
    /// By target. A call locks the slot of its volume.
    pub(crate) slots: Mutex<HashMap<PathBuf, Arc<tokio::sync::Mutex<VolumeSlot>>>>,
}

/// The state of one volume.
#[derive(Default)]
pub(crate) struct VolumeSlot {
    preparation: Option<Preparation>,
    /// The version that the pod has been given. It stays while the mount is gone, as after a reboot.
    published: Option<(VolumeRecord, Arc<Hold>)>,
}

struct Preparation {
    started: Instant,
    volume: Arc<VolumeRequest>,
    progress: Arc<FillProgress>,
    task: AbortOnDropHandle<Result<Prepared, Failure>>,
}

impl Driver {
    /// Takes over the volumes of an earlier process. This must precede any call, which could evict their files.
    pub(crate) fn recover(&self) -> io::Result<()> {
        for record in self.volumes.recover()? {
            let hold = Arc::new(self.store.adopt(record.files.clone()));
            let target = record.target.clone();
            let slot = VolumeSlot {
                preparation: None,
                published: Some((record, hold)),
            };
            self.slots.lock().insert(target, Arc::new(slot.into()));
        }
        Ok(())
    }

    fn lock(&self, target: &Path) -> Result<OwnedMutexGuard<VolumeSlot>, Failure> {
        let mut slots = self.slots.lock();
        let slot = slots.entry(target.to_owned()).or_default().clone();
        let busy = |_| Failure::Pending("another call for this volume is in progress".into());
        slot.try_lock_owned().map_err(busy)
    }

    /// Mounts `volume`, if its files arrive within `timeout`. Otherwise they are still fetched for the next call.
    pub(crate) async fn publish(
        self: &Arc<Self>,
        volume: VolumeRequest,
        timeout: Duration,
    ) -> Result<(), Failure> {
        let volume = Arc::new(volume);
        let mut slot = self.lock(&volume.target)?;
        let record = slot.published.as_ref().map(|(record, _)| record);
        if record.is_some_and(|record| record.selection != volume.selection) {
            return Err(Failure::Conflict);
        }
        // A restarted kubelet repeats the calls for running pods, which must not depend on the cache.
        if mounts::is_mounted(&volume.target).map_err(Failure::cannot("read the target"))? {
            return Ok(());
        }
        let previous = record.map(|record| Previous {
            cache: record.cache.clone(),
            url: record.url.clone(),
            has_tree: self.volumes.has_tree(&volume.target),
        });
        // The result for another Secret says nothing about this one.
        slot.preparation
            .take_if(|preparation| preparation.volume != volume);
        let start = || self.start(volume.clone(), previous);
        let preparation = slot.preparation.get_or_insert_with(start);
        let Ok(joined) = time::timeout(timeout, &mut preparation.task).await else {
            let state = preparation.progress.describe(&volume.selection.source);
            return Err(Failure::Pending(format!("still {state}")));
        };
        // The kubelet repeats its call while a large model is fetched.
        let started = preparation.started;
        slot.preparation = None;
        let prepared = joined.map_err(|error| Failure::Host(error.to_string()))??;
        let driver = self.clone();
        blocking(move || driver.mount(&volume, prepared, &mut slot, started)).await
    }

    fn start(&self, volume: Arc<VolumeRequest>, previous: Option<Previous>) -> Preparation {
        let progress = Arc::new(FillProgress::default());
        let preparer = self.preparer.clone();
        let events = self.events.clone();
        let task = tokio::spawn({
            let volume = volume.clone();
            let progress = progress.clone();
            async move {
                let describe = || progress.describe(&volume.selection.source);
                let load = progress.meter.start();
                let prepared = tokio::select! {
                    result = preparer.prepare(&volume, previous, &progress) => result,
                    failure = events.follow(&volume, describe) => Err(failure),
                }?;
                if let Prepared::New { hold, .. } = &prepared {
                    events.report_load(&volume, hold.progress().1, &load.summary());
                }
                Ok(prepared)
            }
        });
        Preparation {
            started: Instant::now(),
            volume,
            progress,
            task: AbortOnDropHandle::new(task),
        }
    }

    fn mount(
        &self,
        volume: &VolumeRequest,
        prepared: Prepared,
        slot: &mut VolumeSlot,
        started: Instant,
    ) -> Result<(), Failure> {
        if let Prepared::New {
            record,
            manifest,
            hold,
        } = prepared
        {
            slot.published = None;
            let names = Vec::from_iter(manifest.files.iter().map(|file| &*file.name));
            let created = self
                .volumes
                .create(&record, &hold, &names, &manifest.directories);
            created.map_err(Failure::cannot("create the volume"))?;
            slot.published = Some((*record, hold));
        }
        let mounted = self.volumes.mount(&volume.target);
        mounted.map_err(Failure::cannot("mount with overlayfs"))?;
        self.metrics.mounts.inc();
        self.metrics
            .mount_time
            .observe(started.elapsed().as_secs_f64());
        info!(
            event = "mounted",
            namespace = volume.pod.namespace,
            pod = volume.pod.name,
            source = slot.published.as_ref().map(|(record, _)| &record.url),
            seconds = started.elapsed().as_secs_f64(),
            "mounted a volume"
        );
        Ok(())
    }

    /// Removes the volume at `target`, which need not exist, and stops fetching for it.
    pub(crate) async fn unpublish(self: &Arc<Self>, target: PathBuf) -> Result<(), Failure> {
        let mut slot = self.lock(&target)?;
        let driver = self.clone();
        let removed = blocking(move || driver.remove(&target, &mut slot)).await;
        removed.map_err(Failure::cannot("remove the volume"))
    }

    fn remove(&self, target: &Path, slot: &mut VolumeSlot) -> io::Result<()> {
        slot.preparation = None;
        mounts::unmount_all(target)?;
        // The target goes last. While it exists, the kubelet repeats a call that a kill has interrupted.
        self.volumes.remove(target)?;
        slot.published = None;
        unless_missing(fs::remove_dir(target))
    }

    /// Removes the volumes that the kubelet has deleted without a call, as it may after a reboot or an error, and evicts
    /// files that are in the way. It blocks.
    pub(crate) fn sweep(&self) {
        let targets = Vec::from_iter(self.slots.lock().keys().cloned());
        // Any other path is invisible here, and may still be mounted on the host.
        let visible = targets
            .iter()
            .filter(|target| target.starts_with(&self.pods));
        for target in visible {
            let directory = target.parent().unwrap_or(target);
            if directory.try_exists().is_ok_and(|exists| !exists)
                && let Ok(mut slot) = self.lock(target)
                && let Err(error) = self.remove(target, &mut slot)
            {
                warn!(event = "cleanup_failed", path = ?target, %error, "cannot remove a volume");
            }
        }
        // Calls clone a slot under the map's lock, so one without a clone cannot be about to be used.
        self.slots.lock().retain(|_, slot| {
            let slot = Arc::get_mut(slot).map(tokio::sync::Mutex::get_mut);
            slot.is_none_or(|slot| slot.preparation.is_some() || slot.published.is_some())
        });
        if let Err(error) = self.store.trim() {
            warn!(event = "cleanup_failed", %error, "cannot read the store's free space");
        }
        if let Err(error) = self.volumes.release_memory() {
            warn!(event = "cleanup_failed", %error, "cannot unmount an unused tmpfs");
        }
    }
}
