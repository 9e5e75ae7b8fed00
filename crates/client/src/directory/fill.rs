//! Moves the bytes of a source into files.
//!
//! They pass through a few reused buffers. Mapping the files would take longer, because the kernel then zeroes each
//! page first.
//!
//! A bucket's small files are first read in batches. Those that no batch delivers are transferred like the others,
//! which also explains errors and turns to the fallback.

use std::{
    collections::BTreeMap,
    fs::File,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, future, stream};
use infinicache_engine::{addresses, receive_only_at};
use infinicache_host::{boxed, task};
use infinicache_wire::s3_direct::MAX_INLINE_BYTES;
use parking_lot::Mutex;
use tokio::{sync::Semaphore, time};

use super::{
    digest,
    manifest::{Digest, FileEntry, total_size},
    options::Event,
    source::Source,
    tree::{cannot, start_writeback},
    workspace::Workspace,
};
use crate::{
    buckets::{
        batch::{CONCURRENT_BATCHES, pack},
        read::ObjectReader,
    },
    error::{Error, ErrorKind},
    load::{self, summary::Cause},
    tasks::{blocking, in_task},
};

/// The size of a buffer, which is that of a cached page.
const PIECE_BYTES: u64 = load::STAGING_BYTES as u64;
const _: () = assert!(PIECE_BYTES.is_multiple_of(digest::BLOCK_BYTES));

/// The limit on buffers, of which there are two for each core. Their 128 MiB cover 10 ms at 100 Gbit/s.
const MAX_BUFFERS: usize = 16;

/// The number of files that are open. Small ones cost round trips instead of bytes.
const OPEN_FILES: usize = 32;

/// The number of files that each batch has open besides those.
const OPEN_FILES_PER_BATCH: usize = 8;

/// How many open files have several pieces. The kernel writes to a file from one thread at a time, so one is too few.
/// With more, a model that exceeds the cache would be evicted between its fetch from the origin and its read.
const LARGE_FILES: usize = load::WINDOW;

/// The size up to which a file does not wait for a buffer.
const SMALL_BYTES: u64 = 1 << 20;

/// The number of files that are synced concurrently, so that they share the commits of the file system's journal.
const CONCURRENT_SYNCS: usize = 16;

/// The number of small files that become complete together. A sync among writes to the same directory takes three
/// times as long. A kill loses at most 2 GiB in this way.
const SEALED_TOGETHER: usize = 2048;

/// How often a file that belongs to no save is read again because it has changed.
const REREADS: usize = 5;

pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// The place and the versions that a fill writes.
pub(super) enum Target {
    /// Existing files in this directory get their listed versions.
    Listed(PathBuf),
    /// The same, but an [ordinary](FileEntry::is_ordinary) file that has changed gets its latest version.
    Latest(PathBuf),
    /// Like the last, with new files that become complete one by one.
    Workspace(Arc<Workspace>),
}

impl Target {
    /// Opens the empty file for `name`. It blocks.
    fn open(&self, name: &str) -> Result<File, Error> {
        let file = match self {
            Self::Listed(directory) | Self::Latest(directory) => File::options()
                .read(true)
                .write(true)
                .open(directory.join(name)),
            Self::Workspace(workspace) => workspace.create(name),
        };
        file.map_err(cannot("open", name))
    }

    /// Returns the workspace, if it needs the [checksum](Workspace::checksum) of `file`.
    fn keeper_of_checksum(&self, file: &FileEntry) -> Option<&Workspace> {
        match self {
            Self::Workspace(workspace) if Workspace::needs_checksum(file) => Some(workspace),
            _ => None,
        }
    }
}

/// The limits and buffers that the files of one fill share.
struct Fill {
    source: Source,
    target: Target,
    /// The files that were read in another version than their listed one.
    changed: Mutex<Vec<FileEntry>>,
    done: Arc<AtomicU64>,
    large_files: Semaphore,
    /// The concurrent pieces of one file. Without this limit, the first would take all buffers.
    pieces_per_file: usize,
    buffer_permits: Semaphore,
    buffers: Mutex<Vec<Vec<u8>>>,
}

/// One file on its way.
struct Transfer {
    fill: Arc<Fill>,
    entry: FileEntry,
    file: File,
    /// Held during a write. A second writer would spin on the kernel's lock of the file.
    writing: tokio::sync::Mutex<()>,
    /// `None` if one request reads the file.
    reader: Option<ObjectReader>,
    has_used_fallback: AtomicBool,
    may_be_saved: AtomicBool,
    /// The sum of the checksums of the pieces that have arrived.
    checksum: AtomicU64,
}

impl Source {
    /// Writes `files` of a manifest to their names in `directory`, and verifies them. Each must exist there as an
    /// empty file, or as a link to one.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::PreconditionFailed`] if a file has changed since it was listed, and [`ErrorKind::Io`] if
    /// it cannot be written. After an error or a cancellation, any of the files may be incomplete.
    pub async fn fill(&self, files: &[FileEntry], directory: &Path) -> Result<(), Error> {
        let target = Target::Listed(directory.to_owned());
        self.fill_target(files, target, Arc::default())
            .await
            .map(drop)
    }

    /// Like [`Self::fill`], but a bucket's file that belongs to no save, such as a log, may get a later version.
    ///
    /// # Errors
    ///
    /// See [`Self::fill`].
    pub async fn fill_latest(&self, files: &[FileEntry], directory: &Path) -> Result<(), Error> {
        let target = Target::Latest(directory.to_owned());
        self.fill_target(files, target, Arc::default())
            .await
            .map(drop)
    }

    /// Writes `files`, and adds the written bytes to `done`. Returns those that it has read in a later version.
    #[boxed]
    pub(super) async fn fill_target(
        &self,
        files: &[FileEntry],
        target: Target,
        done: Arc<AtomicU64>,
    ) -> Result<Vec<FileEntry>, Error> {
        files.iter().try_for_each(FileEntry::check_name)?;
        let cores = task::cores().map_or(1, usize::from);
        let buffers = (2 * cores).clamp(LARGE_FILES, MAX_BUFFERS);
        let large_files = files.iter().filter(|file| file.size > PIECE_BYTES).count();
        let fill = Arc::new(Fill {
            source: self.clone(),
            target,
            changed: Mutex::default(),
            done,
            large_files: Semaphore::new(LARGE_FILES),
            pieces_per_file: buffers.div_ceil(large_files.clamp(1, LARGE_FILES)).max(2),
            buffer_permits: Semaphore::new(buffers),
            buffers: Mutex::default(),
        });
        let total = total_size(files);
        let report = || {
            let done = fill.done.load(Relaxed).min(total);
            self.report(Event::Progress { done, total });
        };
        let (batches, singles) = self.plan_batches(files);
        let batches = stream::iter(batches).map(|batch: Vec<usize>| {
            let entries = batch.into_iter().map(|index| files[index].clone());
            in_task(fill.clone().write_batch(entries.collect()))
        });
        let batched = batches
            .buffer_unordered(CONCURRENT_BATCHES)
            .map_ok(|states| stream::iter(states).map(Ok))
            .try_flatten();
        let singles =
            stream::iter(singles).map(|index: usize| Ok(State::Empty(files[index].clone())));
        let transfers = stream::select(singles, batched).boxed();
        let transfers = transfers.map_ok(|state| fill.clone().finish(state));
        let small = transfers
            .try_buffer_unordered(OPEN_FILES)
            .try_filter_map(|entry| future::ready(Ok(entry)))
            .boxed();
        let mut seals = small
            .try_chunks(SEALED_TOGETHER)
            .map_err(|failure| failure.1)
            .try_for_each(|entries| fill.clone().seal(entries).boxed());
        loop {
            report();
            if let Ok(result) = time::timeout(PROGRESS_INTERVAL, &mut seals).await {
                report();
                return result.map(|()| std::mem::take(&mut *fill.changed.lock()));
            }
        }
    }

    /// Returns the indexes of the files for each batch, and those of the other files.
    fn plan_batches(&self, files: &[FileEntry]) -> (Vec<Vec<usize>>, Vec<usize>) {
        let bucket = |index: usize| files[index].path.split('/').next();
        let (small, singles): (Vec<_>, Vec<_>) = (0..files.len()).partition(|index| {
            let file = &files[*index];
            file.size <= MAX_INLINE_BYTES && file.digest.is_none() && self.condition(file).is_some()
        });
        let batches = small
            .chunk_by(|one, next| bucket(*one) == bucket(*next))
            .flat_map(|run| pack(run.iter().copied(), |index| files[*index].size as usize));
        (batches.collect(), singles)
    }
}

/// A file after the batches.
enum State {
    Empty(FileEntry),
    Written(FileEntry),
}

impl Fill {
    /// Writes those files of one batch that it delivers.
    async fn write_batch(self: Arc<Self>, entries: Vec<FileEntry>) -> Result<Vec<State>, Error> {
        if self.source.is_on_fallback() {
            return Ok(entries.into_iter().map(State::Empty).collect());
        }
        let (bucket, _) = self.source.locate(&entries[0].path);
        let mut versions = Vec::new();
        for entry in &entries {
            let (_, key) = self.source.locate(&entry.path);
            versions.push((key, &entry.etag[..]));
        }
        let contents = bucket.try_get_many(&versions).await;
        let mut delivered = Vec::new();
        let mut states = Vec::new();
        for (entry, bytes) in entries.into_iter().zip(contents) {
            match bytes {
                Some(bytes) if bytes.len() as u64 == entry.size => {
                    delivered.push((entry.clone(), bytes));
                    states.push(State::Written(entry));
                }
                _ => states.push(State::Empty(entry)),
            }
        }
        for files in delivered.chunks(OPEN_FILES_PER_BATCH) {
            self.clone().write_files(files.to_vec()).await?;
        }
        Ok(states)
    }

    /// Writes whole files.
    async fn write_files(self: Arc<Self>, files: Vec<(FileEntry, Bytes)>) -> Result<(), Error> {
        let _waiting = self.source.wait_for(Cause::Files);
        // A separate step, because after a cancellation the paths may belong to another fill.
        let fill = self.clone();
        let opening = blocking(move || {
            let opened = files
                .into_iter()
                .map(|(entry, bytes)| Ok((fill.target.open(&entry.name)?, entry, bytes)));
            opened.collect::<Result<Vec<_>, Error>>()
        });
        let files = opening.await?;
        let writing = blocking(move || {
            for (file, entry, bytes) in files {
                file.write_all_at(&bytes, 0)
                    .map_err(cannot("write", &entry.name))?;
                // The syncs of many files then wait for the disk once, instead of once for each file.
                if matches!(self.target, Target::Workspace(_)) {
                    start_writeback(&file);
                }
                if let Some(workspace) = self.target.keeper_of_checksum(&entry) {
                    workspace.set_checksum(&entry, digest::checksum(0, &bytes));
                }
                self.done.fetch_add(bytes.len() as u64, Relaxed);
            }
            Ok(())
        });
        writing.await
    }

    /// Writes one file, and returns the version that it has.
    async fn transfer(self: Arc<Self>, mut entry: FileEntry) -> Result<FileEntry, Error> {
        let mut result = Transfer::run(self.clone(), entry.clone()).await;
        let source = &self.source;
        let follows = entry.is_ordinary() && !matches!(self.target, Target::Listed(_));
        for _ in 0..REREADS {
            let has_changed = result
                .as_ref()
                .is_err_and(|it| it.kind() == ErrorKind::PreconditionFailed);
            if !has_changed || !follows || source.is_on_fallback() {
                break;
            }
            // A log can change between any two requests, so one request chooses its version and reads it.
            let (bucket, key) = source.locate(&entry.path);
            let reading = bucket.get_range(key, None, ..PIECE_BYTES).await;
            let (bytes, info) = reading.map_err(|error| source.about(&entry, error))?;
            entry = FileEntry::new(&entry.name, entry.path.clone(), info.size, info.etag);
            let fill = self.clone();
            let name = entry.name.clone();
            blocking(move || {
                fill.target
                    .open(&name)?
                    .set_len(0)
                    .map_err(cannot("write", name))
            })
            .await?;
            result = if bytes.len() as u64 == entry.size {
                self.clone().write_files(vec![(entry.clone(), bytes)]).await
            } else {
                Transfer::run(self.clone(), entry.clone()).await
            };
            self.changed
                .lock()
                .extend(result.is_ok().then(|| entry.clone()));
        }
        result.map(|()| entry)
    }

    /// Writes a file if no batch has. Returns it if it is small, and otherwise seals it.
    async fn finish(self: Arc<Self>, state: State) -> Result<Option<FileEntry>, Error> {
        let entry = match state {
            State::Empty(entry) => in_task(self.clone().transfer(entry)).await?,
            State::Written(entry) => entry,
        };
        if entry.size <= SMALL_BYTES {
            return Ok(Some(entry));
        }
        in_task(self.seal(vec![entry])).await.map(|()| None)
    }

    /// Makes written files of a workspace complete.
    async fn seal(self: Arc<Self>, entries: Vec<FileEntry>) -> Result<(), Error> {
        let Target::Workspace(workspace) = &self.target else {
            return Ok(());
        };
        let _waiting = self.source.wait_for(Cause::Files);
        // All times change before the first sync, whose commit of the file system's journal then covers them.
        let entries = blocking({
            let workspace = workspace.clone();
            move || {
                entries.iter().for_each(|entry| workspace.backdate(entry));
                Ok(entries)
            }
        })
        .await?;
        let shares = entries.chunks(entries.len().div_ceil(CONCURRENT_SYNCS));
        let syncs = Vec::from_iter(shares.map(|share| {
            let (workspace, share) = (workspace.clone(), share.to_vec());
            blocking(move || {
                share
                    .iter()
                    .try_for_each(|it| workspace.sync(it).map_err(cannot("write", &it.name)))
            })
        }));
        future::try_join_all(syncs).await?;
        let workspace = workspace.clone();
        blocking(move || {
            entries
                .iter()
                .try_for_each(|it| workspace.seal(it).map_err(cannot("write", &it.name)))
        })
        .await
    }
}

impl Transfer {
    async fn run(fill: Arc<Fill>, entry: FileEntry) -> Result<(), Error> {
        let is_large = entry.size > PIECE_BYTES;
        let mut permit = None;
        let mut reader = None;
        if is_large {
            permit = fill.large_files.acquire().await.ok();
            reader = open_reader(&fill.source, &entry).await?;
        }
        // This step writes nothing, so it is harmless if it outlives a cancellation and the directory's lock.
        let opener = fill.clone();
        let name = entry.name.clone();
        let file = blocking(move || opener.target.open(&name)).await?;
        let transfer = Arc::new(Self {
            fill: fill.clone(),
            entry,
            file,
            writing: tokio::sync::Mutex::default(),
            reader,
            has_used_fallback: AtomicBool::new(false),
            may_be_saved: AtomicBool::new(false),
            checksum: AtomicU64::new(0),
        });

        // An empty file has one piece too, whose request checks its version.
        let pieces = transfer.entry.size.div_ceil(PIECE_BYTES).max(1);
        // Each block of the order is independent, so a listed size that is absurd allocates little.
        let blocks = (0..pieces).step_by(load::BLOCK_BYTES as usize / PIECE_BYTES as usize);
        let order = blocks.flat_map(move |first| {
            let count = (pieces - first).min(load::BLOCK_BYTES / PIECE_BYTES);
            let indexes = load::order(&vec![PIECE_BYTES; count as usize]).into_iter();
            indexes.map(move |index| (first + index as u64) * PIECE_BYTES)
        });
        let copies = stream::iter(order).map(|offset| in_task(transfer.clone().copy(offset)));
        let copies = copies
            .buffer_unordered(fill.pieces_per_file)
            .try_collect::<()>();
        copies.boxed().await?;
        drop(permit);
        if let Some(reader) = &transfer.reader {
            reader.send_report().await;
        }
        if let Some(workspace) = fill.target.keeper_of_checksum(&transfer.entry) {
            workspace.set_checksum(&transfer.entry, transfer.checksum.load(Relaxed));
        }
        transfer.verify().await
    }

    async fn copy(self: Arc<Self>, offset: u64) -> Result<(), Error> {
        let fill = self.fill.clone();
        let length = (self.entry.size - offset).min(PIECE_BYTES) as usize;
        let is_pooled = self.entry.size > SMALL_BYTES;
        let mut _permit = None;
        let mut buffer = if is_pooled {
            _permit = fill.buffer_permits.acquire().await.ok();
            let unused = fill.buffers.lock().pop();
            unused.unwrap_or_else(|| vec![0; PIECE_BYTES as usize])
        } else {
            vec![0; length]
        };
        let lendable = addresses(&buffer);
        let reading = self.read(offset, &mut buffer[..length]);
        // SAFETY: this future owns the buffer, a read from the cache leaks no future, and a fallback never gets it.
        #[allow(unsafe_code, reason = "saves a copy")]
        unsafe { receive_only_at(lendable, reading) }.await?;
        let _waiting = fill.source.wait_for(Cause::Files);
        // Outside the lock of the file, so that this overlaps with the write of another piece.
        if fill.target.keeper_of_checksum(&self.entry).is_some() {
            let checksum = digest::checksum(offset, &buffer[..length]);
            self.checksum.fetch_add(checksum, Relaxed);
        }
        let transfer = self.clone();
        let write = move || {
            let written = transfer.file.write_all_at(&buffer[..length], offset);
            written.map_err(cannot("write", &transfer.entry.name))?;
            Ok(buffer)
        };
        let writing = self.writing.lock().await;
        let buffer = blocking(write).await?;
        drop(writing);
        if is_pooled {
            fill.buffers.lock().push(buffer);
        }
        fill.done.fetch_add(length as u64, Relaxed);
        Ok(())
    }

    async fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<(), Error> {
        let source = &self.fill.source;
        let entry = &self.entry;
        if !source.is_on_fallback() {
            let ranges = &mut [(offset, &mut *buffer)];
            let (bucket, key) = source.locate(&entry.path);
            let result = match &self.reader {
                Some(reader) => reader.read_ranges_into(ranges).await,
                None => {
                    let etag = source.condition(entry);
                    bucket.read_ranges_into(key, etag, ranges).await
                }
            };
            match result {
                Ok(info) if info.size != entry.size => return Err(source.changed(entry)),
                Ok(info) => {
                    self.record_writer(Some(&info.metadata));
                    return Ok(());
                }
                Err(error) => source.fall_back(source.about(entry, error))?,
            }
        }
        self.has_used_fallback.store(true, Relaxed);
        self.record_writer(None);
        let range = offset..offset + buffer.len() as u64;
        buffer.copy_from_slice(&source.read_fallback(entry, range).await?);
        Ok(())
    }

    /// Records whether a save may have written the file, which must then have its recorded hash.
    fn record_writer(&self, metadata: Option<&BTreeMap<String, String>>) {
        let saves = self.entry.other_saves.as_ref();
        let may_be_saved = saves.is_some_and(|saves| saves.may_have_written(metadata));
        self.may_be_saved.fetch_or(may_be_saved, Relaxed);
    }

    /// Compares the file with its digest, unless the cache has vouched for that.
    async fn verify(self: Arc<Self>) -> Result<(), Error> {
        // The nodes' bytes have checksums, and a mirror names the nodes only of files that match their digest.
        let is_from_nodes = !self.has_used_fallback.load(Relaxed)
            && self
                .reader
                .as_ref()
                .is_some_and(|it| !it.has_used_gateway());
        let (expected, kind, problem) = match &self.entry.digest {
            Some(Digest::Saved(hash)) if self.may_be_saved.load(Relaxed) => {
                let problem = "belongs to another save than the weights: save again, or delete the shards \
                    of the interrupted save and replace this file";
                (hash, ErrorKind::PreconditionFailed, problem)
            }
            Some(Digest::Sha256(hash) | Digest::GitBlob(hash)) if !is_from_nodes => {
                (hash, ErrorKind::Protocol, "does not match the hub's digest")
            }
            _ => return Ok(()),
        };
        let transfer = self.clone();
        let expected = expected.clone();
        let _waiting = self.fill.source.wait_for(Cause::Files);
        let hashing = blocking(move || {
            let FileEntry { name, size, .. } = &transfer.entry;
            digest::matches(&transfer.file, *size, &expected).map_err(cannot("read", name))
        });
        if hashing.await? {
            return Ok(());
        }
        Err(Error::new(kind, format!("{:?} {problem}", self.entry.name)))
    }
}

/// Returns the reader of a large file, unless the fallback has to supply it.
async fn open_reader(source: &Source, entry: &FileEntry) -> Result<Option<ObjectReader>, Error> {
    if source.is_on_fallback() {
        return Ok(None);
    }
    let (bucket, key) = source.locate(&entry.path);
    let etag = match source.condition(entry) {
        Some(etag) => etag.to_owned(),
        None => match bucket.stat(key).await {
            Ok(info) => info.etag,
            Err(error) => return source.fall_back(source.about(entry, error)).map(|()| None),
        },
    };
    let whole = Vec::from_iter(Some(0..entry.size));
    Ok(Some(bucket.reader(key, &etag, whole)))
}
