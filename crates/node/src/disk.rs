//! Stores units in a single file.
//!
//! The file is unlinked, so it disappears however the process exits. A later instance therefore
//! cannot find chunks that missed a delete.
//!
//! Reads and writes bypass the page cache, which would cost a copy and count as the container's memory.
//! Instead, the latest reads stay in the node's own buffers. So hosts that load a model together share
//! one read of each unit.

mod block;
pub mod device;
mod extents;

use std::{
    collections::VecDeque,
    io::{self, IoSliceMut},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    FutureExt,
    future::{Shared, WeakShared},
};
use infinicache_host::clock;
use infinicache_wire::{ChunkId, checksum};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

pub(crate) use self::block::allocate_aligned;
use self::{
    block::{ALIGNMENT, Block, padding},
    device::{Access, Device},
    extents::FreeExtents,
};

/// Maximum number of concurrent reads and writes, each on its own thread.
const THREADS: usize = 8;

/// The time after which a read or a write counts as failed, including its wait for a thread.
const IO_TIMEOUT: Duration = Duration::from_secs(30);

/// The verified bytes of a unit, or an error that several requests can share.
type ReadResult = Result<Bytes, Arc<io::Error>>;

/// A read that may still be running.
type Reading = oneshot::Receiver<ReadResult>;

/// A node's data file.
#[derive(Debug)]
pub(crate) struct Disk {
    /// The node's memory capacity in bytes.
    pub(crate) memory: u64,
    device: Arc<dyn Device>,
    free: Mutex<FreeExtents>,
    threads: Arc<Semaphore>,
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
    pub(crate) fn new(device: Arc<dyn Device>, capacity: u64, memory: u64) -> Arc<Self> {
        let bytes = |part: u64| Arc::new(Semaphore::new((memory / part).min(1 << 30) as usize));
        Arc::new(Self {
            memory,
            device,
            free: Mutex::new(FreeExtents::new(capacity)),
            threads: Arc::new(Semaphore::new(THREADS)),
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

    pub(crate) async fn write(self: Arc<Self>, bytes: Bytes) -> io::Result<DiskUnit> {
        let unit = DiskUnit {
            extents: self.free.lock().allocate(bytes.len() as u64),
            length: bytes.len(),
            disk: self.clone(),
            last_read: Mutex::default(),
        };
        let writing = async {
            let thread = self.threads.clone().acquire_owned().await;
            let (sender, written) = oneshot::channel();
            let access = Access::Write(bytes.len());
            let work = move || {
                let _thread = thread;
                let _ = sender.send(unit.write_blocking(&bytes).map(|()| unit));
            };
            self.device.dispatch(access, Box::new(work));
            written.await.map_err(io::Error::other)?
        };
        let written = clock::within(IO_TIMEOUT, writing).await;
        written.ok_or(io::ErrorKind::TimedOut)?
    }

    /// Returns the verified bytes of the first of `units`. Unless it has been read recently, the others are read
    /// with it, for the requests that are about to follow.
    pub(crate) async fn read(&self, units: Vec<WantedUnit>) -> ReadResult {
        let first = units[0].unit.clone();
        let reading = async {
            if let Some(reading) = first.recent_read() {
                return reading.await;
            }
            let thread = self.threads.clone().acquire_owned().await;
            let thread = thread.expect("the semaphore is never closed");
            // Other requests may have started some of these reads meanwhile.
            if let Some(reading) = first.recent_read() {
                drop(thread);
                return reading.await;
            }
            self.start(units, thread).await
        };
        let result = clock::within(IO_TIMEOUT, reading).await;
        result
            .and_then(Result::ok)
            .ok_or(io::Error::from(io::ErrorKind::TimedOut))?
    }

    /// Starts to read `units` for later requests, unless all threads are busy.
    pub(crate) fn read_ahead(&self, units: Vec<WantedUnit>) {
        if let Ok(thread) = self.threads.clone().try_acquire_owned() {
            drop(self.start(units, thread));
        }
    }

    /// Starts to read the first of `units`, and those of the others that are not in memory. Returns the first's read.
    fn start(&self, mut units: Vec<WantedUnit>, thread: OwnedSemaphorePermit) -> Shared<Reading> {
        // Another thread may start the first one at any time. It is then read twice.
        let first = units[0].number;
        units.retain(|it| it.number == first || !it.unit.was_read_recently());
        let (senders, mut readings): (Vec<_>, Vec<_>) =
            units.iter().map(|it| self.begin_read(&it.unit)).unzip();
        let access = Access::Read(units.iter().map(|it| it.unit.length).sum());
        let work = move || {
            let _thread = thread;
            for (sender, result) in senders.into_iter().zip(read_blocking(&units)) {
                // Nobody may have asked for it.
                let _ = sender.send(result);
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

/// Reads and verifies `units`, with one system call for each run of adjacent extents.
pub(crate) fn read_blocking(units: &[WantedUnit]) -> Vec<ReadResult> {
    let mut blocks = Vec::from_iter(units.iter().map(|it| Block::new(it.unit.length)));
    let mut runs: Vec<(Range<u64>, Vec<IoSliceMut<'_>>)> = Vec::new();
    for (wanted, block) in units.iter().zip(&mut blocks) {
        let mut rest = &mut block[..];
        for extent in &wanted.unit.extents {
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
    let outcome = runs.into_iter().try_for_each(|(run, mut parts)| {
        let read = units[0].unit.disk.device.read_at(&mut parts, run.start)?;
        let is_complete = read as u64 == run.end - run.start;
        is_complete
            .then_some(())
            .ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))
    });
    let outcome = outcome.map_err(Arc::new);
    let verify = |(wanted, block): (&WantedUnit, Block)| {
        outcome.clone()?;
        let bytes = Bytes::from_owner(block).slice(..wanted.unit.length);
        if checksum(wanted.chunk, wanted.number, &bytes) != wanted.checksum {
            return Err(io::Error::other("checksum mismatch").into());
        }
        Ok(bytes)
    };
    units.iter().zip(blocks).map(verify).collect()
}

impl DiskUnit {
    /// Returns whether the unit is in memory, or is being read.
    pub(crate) fn was_read_recently(&self) -> bool {
        self.recent_read().is_some()
    }

    fn recent_read(&self) -> Option<Shared<Reading>> {
        let reading = self.last_read.lock().as_ref()?.upgrade()?;
        // The next request tries again after a failure.
        let has_failed = reading.peek().is_some_and(|it| !matches!(it, Ok(Ok(_))));
        (!has_failed).then_some(reading)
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
        let mut free = self.disk.free.lock();
        self.extents.iter().for_each(|it| free.release(it.clone()));
    }
}

impl AsRef<[u8]> for ReadBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
