//! Stores units in a single file.
//!
//! The file is unlinked, so it disappears however the process exits. A later instance therefore
//! cannot find chunks that missed a delete.
//!
//! Reads bypass the page cache. Instead, the latest reads stay in the node's own buffers. So hosts that load a model
//! together share one read of each unit.
//!
//! - `device` has the operations on the file, and `file` implements them.
//! - `block` has aligned buffers, and `extents` allocates the file's space.
//! - `threads` notices a hung disk, and `health` remembers its other failures.
//! - `space` keeps a margin free on the file system.

mod block;
pub mod device;
mod extents;
mod file;
mod health;
mod space;
mod threads;

use std::{
    collections::VecDeque,
    io::{self, IoSliceMut},
    ops::Range,
    slice,
    sync::Arc,
};

use bytes::Bytes;
use futures_util::{
    FutureExt,
    future::{Shared, WeakShared},
};
use infinicache_wire::{ChunkId, checksum, disk_report::SpaceReport, message::DiskTime};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

pub(crate) use self::{block::allocate_aligned, file::FileDevice};
use self::{
    block::{ALIGNMENT, Block, padding},
    device::{Access, Device},
    extents::{Allocation, Extents},
    health::Health,
    threads::{Thread, Threads},
};

/// The reason why a unit was not read or written. Several requests can share it.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum DiskError {
    /// The disk has not completed the operation in time. That says nothing about the unit.
    #[error("the disk does not respond")]
    Hung,
    /// The write would take a part of the margin.
    #[error("the file system is nearly full")]
    NoSpace,
    /// The disk has only just begun to fail reads, as during a reset. That says nothing about the unit either.
    #[error(transparent)]
    Unconfirmed(Arc<io::Error>),
    /// The disk has returned an error or other bytes.
    #[error(transparent)]
    Failed(Arc<io::Error>),
}

impl From<io::Error> for DiskError {
    fn from(error: io::Error) -> Self {
        use io::ErrorKind::{Interrupted, OutOfMemory, TimedOut, WouldBlock};
        match error.kind() {
            Interrupted | OutOfMemory | TimedOut | WouldBlock => Self::Hung,
            _ => Self::Failed(Arc::new(error)),
        }
    }
}

/// The verified bytes of a unit.
type ReadResult = Result<Bytes, DiskError>;

/// A read that may still be running.
type Reading = oneshot::Receiver<ReadResult>;

/// A node's data file.
#[derive(Debug)]
pub(crate) struct Disk {
    /// The node's memory capacity in bytes.
    pub(crate) memory: u64,
    device: Arc<dyn Device>,
    extents: Mutex<Extents>,
    /// The share of the file system that writes leave free.
    keep_free_percent: u8,
    measured: Mutex<Option<SpaceReport>>,
    pub(crate) health: Health,
    read_threads: Threads,
    write_threads: Threads,
    measuring_threads: Threads,
    /// Limits the bytes waiting to be written. `read_buffers` does so for bytes waiting to be sent.
    write_buffers: Arc<Semaphore>,
    read_buffers: Arc<Semaphore>,
    recent: Mutex<RecentReads>,
}

/// The latest reads, oldest first, each with the size of its buffer.
#[derive(Debug, Default)]
struct RecentReads {
    reads: VecDeque<(Shared<Reading>, usize)>,
    bytes: usize,
}

/// A unit stored in the file. Its extents are freed on drop, so never during a read.
#[derive(Debug)]
pub(crate) struct DiskUnit {
    disk: Arc<Disk>,
    extents: Box<[Range<u64>]>,
    /// True while the extents take no space on the file system.
    is_hole: bool,
    pub(crate) length: usize,
    last_read: Mutex<Option<WeakShared<Reading>>>,
}

/// A unit on disk, and what its bytes are verified with.
#[derive(Clone)]
pub(crate) struct WantedUnit {
    pub(crate) unit: Arc<DiskUnit>,
    pub(crate) chunk: ChunkId,
    pub(crate) number: u32,
    pub(crate) checksum: u64,
}

/// Bytes that count against the read buffer limit until they are sent.
struct ReadBuffer {
    bytes: Bytes,
    _counted: OwnedSemaphorePermit,
}

impl Disk {
    /// Creates a disk for `capacity` bytes on `device`. Its buffers take half of `memory`.
    pub(crate) fn new(
        device: Arc<dyn Device>,
        capacity: u64,
        memory: u64,
        keep_free_percent: u8,
    ) -> Arc<Self> {
        let bytes = |part: u64| Arc::new(Semaphore::new((memory / part).min(1 << 30) as usize));
        Arc::new(Self {
            memory,
            device,
            extents: Mutex::new(Extents::new(capacity)),
            keep_free_percent,
            measured: Mutex::default(),
            health: Health::default(),
            read_threads: Threads::new(),
            write_threads: Threads::new(),
            measuring_threads: Threads::new(),
            write_buffers: bytes(4),
            read_buffers: bytes(8),
            recent: Mutex::default(),
        })
    }

    /// Reserves memory for a unit to be written. Returns `None` if the disk is too far behind.
    pub(crate) fn admit(&self, length: usize) -> Option<OwnedSemaphorePermit> {
        // A small unit keeps its whole receive buffer alive.
        let weight = length.max(32 << 10) as u32;
        let permit = self.write_buffers.clone().try_acquire_many_owned(weight);
        self.trim(&mut self.recent.lock());
        permit.ok()
    }

    /// Returns the bytes that [`admit`](Self::admit) would accept now.
    pub(crate) fn free_write_buffers(&self) -> usize {
        self.write_buffers.available_permits()
    }

    /// Drops the oldest reads beyond an eighth of the memory and what writes leave of theirs.
    fn trim(&self, recent: &mut RecentReads) {
        let limit = (self.memory / 8) as usize + self.free_write_buffers();
        while recent.bytes > limit
            && let Some((_, bytes)) = recent.reads.pop_front()
        {
            recent.bytes -= bytes;
        }
    }

    /// Waits for memory for a reply of `length` bytes. Returns a function that attaches the
    /// reservation to the reply's bytes, so that it is held until they are sent.
    ///
    /// Transfers do not reserve memory. They have their own window, and could otherwise deadlock.
    pub(crate) async fn reserve_reply(&self, length: u32) -> impl FnOnce(Bytes) -> Bytes + use<> {
        let _counted = self
            .read_buffers
            .clone()
            .acquire_many_owned(length)
            .await
            .expect("the semaphore is never closed");
        |bytes| Bytes::from_owner(ReadBuffer { bytes, _counted })
    }

    /// Returns the time that reads have taken.
    pub(crate) fn read_time(&self) -> DiskTime {
        self.read_threads.time()
    }

    /// Returns the time that writes have taken.
    pub(crate) fn write_time(&self) -> DiskTime {
        self.write_threads.time()
    }

    /// Runs `work` on a thread that may block. If the disk hangs, `work` may still run later.
    async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        access: Access,
        work: impl FnOnce(&Self) -> Result<T, DiskError> + Send + 'static,
    ) -> Result<T, DiskError> {
        let threads = match access {
            Access::Read(_) => &self.read_threads,
            Access::Write(_) => &self.write_threads,
            Access::Measure => &self.measuring_threads,
        };
        let running = async {
            let (thread, disk) = (threads.take().await, self.clone());
            let (sender, result) = oneshot::channel();
            let work = move || {
                let _thread = thread;
                let _ = sender.send(work(&disk));
            };
            self.device.dispatch(access, Box::new(work));
            result.await.ok()
        };
        let result = threads.unless_hung(running).await.flatten();
        result.unwrap_or(Err(DiskError::Hung))
    }

    /// Writes a unit. After a failure, the node reports that it takes no chunks until a probe succeeds.
    pub(crate) async fn write(self: &Arc<Self>, bytes: Bytes) -> Result<DiskUnit, DiskError> {
        // Here and not on the thread, so that units which arrive in order are adjacent.
        let Allocation { extents, is_hole } = self.extents.lock().allocate(bytes.len() as u64);
        let mut unit = DiskUnit {
            disk: self.clone(),
            extents,
            is_hole,
            length: bytes.len(),
            last_read: Mutex::default(),
        };
        let written = self.run(Access::Write(bytes.len()), move |disk| {
            if unit.is_hole {
                disk.check_margin(bytes.len())?;
                unit.is_hole = false;
            }
            unit.write_blocking(&bytes)?;
            if disk.health.needs_read_back() {
                unit.read_back(&bytes)
                    .inspect_err(|_| disk.health.record_failed_read())?;
                disk.health.record_read_back();
            }
            Ok(unit)
        });
        let written = written.await;
        if let Err(DiskError::Hung | DiskError::Failed(_)) = written {
            self.health.set_failed_write(true);
        }
        written
    }

    /// Finds out whether a disk whose writes have failed works again. The leader sends it no units meanwhile.
    async fn probe(self: &Arc<Self>) {
        if self.write(Bytes::from_static(b"probe")).await.is_ok() {
            self.health.set_failed_write(false);
        }
    }

    /// Finds out whether `extents`, which have failed a read, still do. A hang decides nothing.
    async fn retry_read(self: &Arc<Self>, extents: Vec<Range<u64>>) {
        let length = |extent: &Range<u64>| (extent.end - extent.start) as usize;
        let access = Access::Read(extents.iter().map(length).sum());
        let reading = self.run(access, move |disk| {
            for extent in &extents {
                let mut block = Block::new(length(extent));
                disk.device
                    .read_at(&mut [IoSliceMut::new(&mut block)], extent.start)?;
            }
            Ok(())
        });
        match reading.await {
            Err(DiskError::Hung) => {}
            result => self.health.record_retry(result.is_ok()),
        }
    }

    /// Returns the verified bytes of the first of `units`. Unless it has been read recently, the others are read
    /// with it, for the requests that are about to follow.
    ///
    /// # Errors
    ///
    /// [`DiskError::Failed`] only if two attempts have failed, and the bytes are wrong or the disk's errors persist.
    pub(crate) async fn read(&self, units: Vec<WantedUnit>) -> ReadResult {
        let first = units[0].unit.clone();
        let reading = async {
            if let Some(reading) = first.recent_read() {
                return reading.await;
            }
            let thread = self.read_threads.take().await;
            // Other requests may have started some of these reads meanwhile.
            if let Some(reading) = first.recent_read() {
                drop(thread);
                return reading.await;
            }
            self.start(units, thread).await
        };
        let result = self.read_threads.unless_hung(reading).await;
        result.and_then(Result::ok).unwrap_or(Err(DiskError::Hung))
    }

    /// Starts to read `units` for later requests, unless all threads are busy.
    pub(crate) fn read_ahead(&self, units: Vec<WantedUnit>) {
        if let Some(thread) = self.read_threads.try_take() {
            drop(self.start(units, thread));
        }
    }

    /// Starts to read the first of `units`, and those of the others that are not in memory. Returns the first's read.
    fn start(&self, mut units: Vec<WantedUnit>, thread: Thread) -> Shared<Reading> {
        // Another thread may start the first one at any time. It is then read twice.
        let first = units[0].number;
        units.retain(|it| it.number == first || !it.unit.was_read_recently());
        let (senders, mut readings): (Vec<_>, Vec<_>) =
            units.iter().map(|it| self.begin_read(&it.unit)).unzip();
        let access = Access::Read(units.iter().map(|it| it.unit.length).sum());
        let work = move || {
            let _thread = thread;
            let results = units.iter().zip(read_blocking(&units));
            for (sender, (wanted, result)) in senders.into_iter().zip(results) {
                // The leader frees a damaged chunk. So the failure must be the unit's own, and must repeat.
                let result = result.or_else(|_| read_blocking(slice::from_ref(wanted)).remove(0));
                // Nobody may have asked for it.
                let _ = sender.send(result.map_err(|error| wanted.unit.judge(error)));
            }
        };
        self.device.dispatch(access, Box::new(work));
        readings.swap_remove(0)
    }

    /// Registers a read of `unit` as the latest.
    fn begin_read(&self, unit: &DiskUnit) -> (oneshot::Sender<ReadResult>, Shared<Reading>) {
        let (sender, reading) = oneshot::channel();
        let reading = reading.shared();
        *unit.last_read.lock() = reading.downgrade();
        let bytes = unit.length.next_multiple_of(ALIGNMENT) + 2 * ALIGNMENT;
        let mut recent = self.recent.lock();
        recent.reads.push_back((reading.clone(), bytes));
        recent.bytes += bytes;
        self.trim(&mut recent);
        (sender, reading)
    }
}

/// Reads and verifies `units`.
pub(crate) fn read_blocking(units: &[WantedUnit]) -> Vec<ReadResult> {
    let blocks = read_blocks(&Vec::from_iter(units.iter().map(|it| &*it.unit)));
    let blocks = match blocks {
        Ok(blocks) => blocks,
        Err(error) => return vec![Err(error.into()); units.len()],
    };
    let verify = |(wanted, block): (&WantedUnit, Block)| {
        let bytes = Bytes::from_owner(block).slice(..wanted.unit.length);
        if checksum(wanted.chunk, wanted.number, &bytes) != wanted.checksum {
            return Err(io::Error::other("checksum mismatch").into());
        }
        Ok(bytes)
    };
    units.iter().zip(blocks).map(verify).collect()
}

/// Returns a block for each of `units`, with one system call for each run of adjacent extents.
fn read_blocks(units: &[&DiskUnit]) -> io::Result<Vec<Block>> {
    let mut blocks = Vec::from_iter(units.iter().map(|unit| Block::new(unit.length)));
    let mut runs: Vec<(Range<u64>, Vec<IoSliceMut<'_>>)> = Vec::new();
    for (unit, block) in units.iter().zip(&mut blocks) {
        let mut rest = &mut block[..];
        for extent in &unit.extents {
            let part;
            (part, rest) = rest.split_at_mut((extent.end - extent.start) as usize);
            match runs.last_mut() {
                Some((run, parts)) if run.end == extent.start => {
                    run.end = extent.end;
                    parts.push(IoSliceMut::new(part));
                }
                _ => runs.push((extent.clone(), vec![IoSliceMut::new(part)])),
            }
        }
    }
    for (run, mut parts) in runs {
        let read = units[0].disk.device.read_at(&mut parts, run.start)?;
        if read as u64 != run.end - run.start {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(blocks)
}

impl DiskUnit {
    /// Records that a read has failed, and returns the error for its readers.
    fn judge(&self, error: DiskError) -> DiskError {
        let DiskError::Failed(error) = error else {
            return error;
        };
        let health = &self.disk.health;
        health.record_failed_read();
        let has_wrong_bytes = error.raw_os_error().is_none();
        if has_wrong_bytes || health.record_unreadable(&self.extents) {
            DiskError::Failed(error)
        } else {
            DiskError::Unconfirmed(error)
        }
    }

    /// Returns whether the unit is in memory, or is being read.
    pub(crate) fn was_read_recently(&self) -> bool {
        self.recent_read().is_some()
    }

    /// Makes the next read go to the disk.
    pub(crate) fn forget_recent_read(&self) {
        *self.last_read.lock() = None;
    }

    fn recent_read(&self) -> Option<Shared<Reading>> {
        let reading = self.last_read.lock().as_ref()?.upgrade()?;
        // The next request tries again after a failure.
        let has_failed = reading.peek().is_some_and(|it| !matches!(it, Ok(Ok(_))));
        (!has_failed).then_some(reading)
    }

    /// Fails unless the disk returns the `bytes` that were written.
    fn read_back(&self, bytes: &[u8]) -> io::Result<()> {
        if !read_blocks(&[self])?[0].starts_with(bytes) {
            return Err(io::Error::other("the disk has stored other bytes"));
        }
        Ok(())
    }

    fn write_blocking(&self, bytes: &[u8]) -> io::Result<()> {
        let mut copy;
        let mut rest = bytes;
        if padding(bytes) > 0 || !bytes.len().is_multiple_of(ALIGNMENT) {
            copy = Block::new(bytes.len());
            copy[..bytes.len()].copy_from_slice(bytes);
            rest = &copy;
        }
        for extent in &self.extents {
            let part;
            (part, rest) = rest.split_at((extent.end - extent.start) as usize);
            self.disk.device.write_at(part, extent.start)?;
        }
        Ok(())
    }
}

impl Drop for DiskUnit {
    fn drop(&mut self) {
        let mut free = self.disk.extents.lock();
        for extent in self.extents.iter().cloned() {
            // A hole that counted as reusable would be written without a check of the margin.
            if self.is_hole {
                free.add_hole(extent);
            } else {
                free.release(extent);
            }
        }
    }
}

impl AsRef<[u8]> for ReadBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
