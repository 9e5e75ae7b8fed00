//! The files on a host. Each is complete and durable once it has its name, and never changes.
//!
//! ```text
//! files/ID       one version of a file
//! scratch/N/     files that are being fetched or deleted
//! ```
//!
//! The functions here block.

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    thread,
};

use infinicache_daemon::units::format_size;
use parking_lot::{Mutex, MutexGuard};
use prometheus_client::metrics::counter::Counter;
use tokio::{
    sync::{Notify, watch},
    task::spawn_blocking,
};
use tracing::warn;

use crate::{
    failure::Failure,
    ledger::{Ledger, Room, Shortage, StoredFile, Totals, size_class},
};

const FILES: &str = "files";
const SCRATCH: &str = "scratch";

/// The number of files that are synced concurrently, so that they share the commits of the file system's journal.
const CONCURRENT_SYNCS: usize = 16;

const FREE_SOME: &str =
    "free some, or change the chart's volumes.storeDir or volumes.keepFreePercent";

/// The files of one medium.
pub(crate) struct FileStore {
    root: PathBuf,
    /// The percentage of the file system's space and inodes that is left free.
    reserve_percent: u8,
    /// Held while a file gets or loses its name, so that an eviction cannot remove a file that was fetched again.
    ledger: Mutex<Ledger>,
    /// Notified when a claim ends.
    settled: watch::Sender<()>,
    /// Notified when the reserve has been touched, and nothing is left to evict.
    overdrawn: Notify,
    /// The number of evictions whose files still take space.
    evictions: AtomicUsize,
    next_scratch: AtomicU64,
    evicted_bytes: Counter,
}

/// The files of one volume, which have room and are not evicted while this exists.
pub(crate) struct Hold {
    store: Arc<FileStore>,
    files: Vec<StoredFile>,
    /// The files before this index are present. Without it, each batch of a million files would look at all of them.
    first_missing: AtomicUsize,
}

/// Files of a hold that its owner must fetch. If this is dropped, other volumes may claim those that are not stored.
pub(crate) struct Batch {
    hold: Arc<Hold>,
    /// The indexes of the files in the hold.
    pub(crate) indexes: Vec<usize>,
}

/// A batch whose files exist in a directory of their own, and may be filled.
pub(crate) struct StagedBatch {
    batch: Batch,
    scratch: Scratch,
    /// In the order of the batch's indexes.
    paths: Vec<PathBuf>,
}

/// A directory that is deleted soon after this is dropped, or else at the next start.
struct Scratch(PathBuf);

impl FileStore {
    /// Finds the files in `root`. Without a `limit`, they may take half of the space that others leave.
    pub(crate) fn open(
        root: PathBuf,
        limit: Option<u64>,
        reserve_percent: u8,
        evicted_bytes: Counter,
    ) -> io::Result<Arc<Self>> {
        remove_tree(&root.join(SCRATCH))?;
        fs::create_dir_all(root.join(SCRATCH))?;
        fs::create_dir_all(root.join(FILES))?;
        let mut found = Vec::new();
        for entry in fs::read_dir(root.join(FILES))? {
            let entry = entry?;
            let metadata = entry.metadata()?;
            let file = StoredFile {
                id: entry.file_name().to_string_lossy().into_owned(),
                size: metadata.len(),
            };
            // The kernel sets this time when a volume's link is removed, so it orders the files by their last use.
            found.push((metadata.ctime(), file));
        }
        found.sort_by_key(|(changed_at, _)| *changed_at);
        let files = Vec::from_iter(found.into_iter().map(|(_, file)| file));
        let stored: u64 = files.iter().map(|file| file.size).sum();
        let limit = limit.unwrap_or((room_in(&root, 0)?.bytes as u64 + stored) / 2);
        Ok(Arc::new(Self {
            root,
            reserve_percent,
            ledger: Mutex::new(Ledger::new(limit, files)),
            settled: watch::Sender::new(()),
            overdrawn: Notify::new(),
            evictions: AtomicUsize::new(0),
            next_scratch: AtomicU64::new(0),
            evicted_bytes,
        }))
    }

    /// Deletes the files in `root`, which is no longer used. Volumes keep theirs, through their own links.
    pub(crate) fn abandon(root: &Path) -> io::Result<()> {
        remove_tree(&root.join(FILES))?;
        remove_tree(&root.join(SCRATCH))
    }

    pub(crate) fn totals(&self) -> Totals {
        self.ledger.lock().totals()
    }

    /// Holds `files`, and evicts others if they need the room.
    pub(crate) fn hold(self: &Arc<Self>, files: Vec<StoredFile>) -> Result<Hold, Failure> {
        let mut ledger = self.ledger.lock();
        let room = room_in(&self.root, self.reserve_percent);
        let room = room.map_err(Failure::cannot("read the store"))?;
        ledger.hold(&files, room).map_err(no_room)?;
        self.discard(&ledger.trim(room), ledger);
        Ok(Hold::new(self.clone(), files))
    }

    /// Holds those of a recovered volume's `files` that are present.
    pub(crate) fn adopt(self: &Arc<Self>, mut files: Vec<StoredFile>) -> Hold {
        let mut ledger = self.ledger.lock();
        files.retain(|file| ledger.is_present(file));
        let held = ledger.hold(&files, Room::default());
        held.expect("present files need no room");
        Hold::new(self.clone(), files)
    }

    /// Evicts the unused files that exceed a lowered limit, or whose space others have come to need.
    pub(crate) fn trim(&self) -> io::Result<()> {
        let mut ledger = self.ledger.lock();
        // The space that an eviction is about to free would be freed twice.
        if self.evictions.load(Relaxed) > 0 {
            return Ok(());
        }
        let room = room_in(&self.root, self.reserve_percent)?;
        let evicted = ledger.trim(room);
        if room.is_overdrawn() && evicted.is_empty() {
            self.overdrawn.notify_waiters();
        }
        self.discard(&evicted, ledger);
        Ok(())
    }

    /// Waits until fills must stop, because others have taken the space that was reserved for them.
    pub(crate) async fn overdrawn(&self) -> Failure {
        self.overdrawn.notified().await;
        Failure::NoRoom(format!("the file system has filled up; {FREE_SOME}"))
    }

    /// Deletes evicted files. They only lose their names under the lock, because deleting a terabyte takes a while.
    fn discard(&self, evicted: &[String], ledger: MutexGuard<'_, Ledger>) {
        if evicted.is_empty() {
            return;
        }
        let trash = self.scratch();
        for id in evicted {
            let path = self.path_of(id);
            let size = fs::metadata(&path).map_or(0, |metadata| metadata.len());
            // A full file system may have no block for the directory, or for another name in it.
            let is_moved = trash
                .as_ref()
                .is_ok_and(|trash| fs::rename(&path, trash.0.join(id)).is_ok());
            if !is_moved && let Err(error) = fs::remove_file(&path) {
                warn!(event = "eviction_failed", ?path, %error, "cannot evict a file");
                continue;
            }
            self.evicted_bytes.inc_by(size);
        }
        self.evictions.fetch_add(1, Relaxed);
        drop(ledger);
        // The caller is about to use the room.
        if let Ok(trash) = &trash {
            delete_scratch(&trash.0);
        }
        self.evictions.fetch_sub(1, Relaxed);
    }

    fn path_of(&self, id: &str) -> PathBuf {
        self.root.join(FILES).join(id)
    }

    fn scratch(&self) -> io::Result<Scratch> {
        let number = self.next_scratch.fetch_add(1, Relaxed);
        let path = self.root.join(SCRATCH).join(number.to_string());
        fs::create_dir(&path)?;
        Ok(Scratch(path))
    }
}

impl Hold {
    fn new(store: Arc<FileStore>, files: Vec<StoredFile>) -> Self {
        Self {
            store,
            files,
            first_missing: AtomicUsize::new(0),
        }
    }

    /// Returns the index of the first file that is not present. It only grows, because held files are not evicted.
    fn first_missing(&self, ledger: &Ledger) -> usize {
        let start = self.first_missing.load(Relaxed);
        let present = self.files[start..]
            .iter()
            .take_while(|file| ledger.is_present(file));
        let first_missing = start + present.count();
        self.first_missing.store(first_missing, Relaxed);
        first_missing
    }

    pub(crate) fn files(&self) -> &[StoredFile] {
        &self.files
    }

    /// Returns the bytes that have arrived, and those of all files.
    pub(crate) fn progress(&self) -> (u64, u64) {
        let total = self.files.iter().map(|file| file.size).sum();
        (self.store.ledger.lock().arrived(&self.files), total)
    }

    /// Returns the size class of what remains to be fetched.
    pub(crate) fn size_class(&self) -> usize {
        size_class(self.store.ledger.lock().unwritten(&self.files))
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.first_missing(&self.store.ledger.lock()) == self.files.len()
    }

    /// Waits until all files are present.
    pub(crate) async fn completed(&self) {
        let _ = self.watch_claims().wait_for(|()| self.is_complete()).await;
    }

    /// Returns a receiver that changes whenever a claim ends.
    pub(crate) fn watch_claims(&self) -> watch::Receiver<()> {
        self.store.settled.subscribe()
    }

    /// Claims some files, unless all are present or claimed. The caller counts their bytes in `written`.
    pub(crate) fn claim(self: &Arc<Self>, written: &Arc<AtomicU64>) -> Option<Batch> {
        let mut ledger = self.store.ledger.lock();
        let start = self.first_missing(&ledger);
        let claimed = ledger.claim(&self.files[start..], written);
        let indexes = Vec::from_iter(claimed.into_iter().map(|index| start + index));
        (!indexes.is_empty()).then(|| Batch {
            hold: self.clone(),
            indexes,
        })
    }

    /// Gives the files of a complete hold their `names` in `directory`, which must be valid relative paths.
    pub(crate) fn link(&self, names: &[&str], directory: &Path) -> io::Result<()> {
        for (file, name) in self.files.iter().zip(names) {
            let stored = self.store.path_of(&file.id);
            // Most files follow another of their directory.
            if fs::hard_link(&stored, directory.join(name)).is_err() {
                fs::hard_link(&stored, with_parents(directory, name)?)?;
            }
        }
        Ok(())
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.store.ledger.lock().release(&self.files);
    }
}

impl Batch {
    /// Creates an empty file for each of `names`, which must be valid relative paths.
    pub(crate) fn stage(self, names: Vec<String>) -> io::Result<StagedBatch> {
        let scratch = self.hold.store.scratch()?;
        let mut paths = Vec::new();
        for name in names {
            let path = with_parents(&scratch.0, &name)?;
            File::create_new(&path)?;
            paths.push(path);
        }
        Ok(StagedBatch {
            batch: self,
            scratch,
            paths,
        })
    }
}

impl StagedBatch {
    pub(crate) fn directory(&self) -> &Path {
        &self.scratch.0
    }

    /// Moves the filled files into the store.
    pub(crate) fn commit(mut self) -> io::Result<()> {
        for_each_concurrently(&self.paths, |path| {
            let file = File::open(path)?;
            file.set_permissions(Permissions::from_mode(0o444))?;
            // Otherwise a power failure could leave the name without its bytes.
            file.sync_all()
        })?;
        let Batch { hold, indexes } = &mut self.batch;
        while let Some((&index, path)) = indexes.last().zip(self.paths.pop()) {
            let file = &hold.files[index];
            let mut ledger = hold.store.ledger.lock();
            fs::rename(path, hold.store.path_of(&file.id))?;
            ledger.settle(file, true);
            // Only the files that remain are released when the batch is dropped.
            indexes.pop();
        }
        Ok(())
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        let store = &self.hold.store;
        let mut ledger = store.ledger.lock();
        for &index in &self.indexes {
            ledger.settle(&self.hold.files[index], false);
        }
        // A waiter locks the ledger while it holds the channel's lock.
        drop(ledger);
        store.settled.send_replace(());
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let path = self.0.clone();
        spawn_blocking(move || delete_scratch(&path));
    }
}

fn delete_scratch(path: &Path) {
    if let Err(error) = remove_tree(path) {
        warn!(event = "cleanup_failed", ?path, %error, "cannot delete a directory");
    }
}

fn no_room(shortage: Shortage) -> Failure {
    Failure::NoRoom(match shortage {
        Shortage::TooLarge { size, limit } => format!(
            "the volume has {}, but the limit is {}; select fewer files, or raise the chart's volumes.sizeLimit",
            format_size(size),
            format_size(limit)
        ),
        Shortage::Limit {
            needed,
            in_use,
            limit,
        } => format!(
            "the volume needs {} more, but {} of the limit of {} are in use; raise the chart's volumes.sizeLimit",
            format_size(needed),
            format_size(in_use),
            format_size(limit)
        ),
        Shortage::FileSystem { needed, available } => format!(
            "the volume needs {} more, but the file system has {} beyond its reserve; {FREE_SOME}",
            format_size(needed),
            format_size(available)
        ),
        Shortage::Inodes => format!("the file system has too few inodes; {FREE_SOME}"),
    })
}

/// Returns what the file system at `path` has free beyond `reserve_percent`.
fn room_in(path: &Path, reserve_percent: u8) -> io::Result<Room> {
    let space = rustix::fs::statvfs(path)?;
    let beyond_reserve = |free: u64, total: u64| {
        i128::from(free) - i128::from(total) * i128::from(reserve_percent) / 100
    };
    // As for `df`, the blocks that only root may use do not count.
    let blocks = space.f_blocks.saturating_sub(space.f_bfree) + space.f_bavail;
    Ok(Room {
        bytes: beyond_reserve(space.f_bavail, blocks) * i128::from(space.f_frsize),
        inodes: match space.f_files {
            // The file system has no limit.
            0 => u64::MAX.into(),
            total => beyond_reserve(space.f_ffree, total),
        },
    })
}

/// Returns the path of `name` in `directory`, and creates its parents.
fn with_parents(directory: &Path, name: &str) -> io::Result<PathBuf> {
    let path = directory.join(name);
    fs::create_dir_all(path.parent().unwrap_or(directory))?;
    Ok(path)
}

/// Runs a slow system call for each of `paths`, on several threads.
pub(crate) fn for_each_concurrently(
    paths: &[PathBuf],
    call: fn(&PathBuf) -> io::Result<()>,
) -> io::Result<()> {
    thread::scope(|scope| {
        let shares = paths.chunks(paths.len().div_ceil(CONCURRENT_SYNCS).max(1));
        let threads = shares.map(|share| scope.spawn(move || share.iter().try_for_each(call)));
        let mut threads = Vec::from_iter(threads).into_iter();
        threads.try_for_each(|thread| thread.join().expect("the call does not panic"))
    })
}

/// Deletes a directory with its contents, if it exists.
pub(crate) fn remove_tree(path: &Path) -> io::Result<()> {
    unless_missing(fs::remove_dir_all(path))
}

/// Treats the removal of something that does not exist as a success.
pub(crate) fn unless_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
