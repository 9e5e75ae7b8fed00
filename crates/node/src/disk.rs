//! Stores units in a single file, which never grows beyond the node's capacity.
//!
//! The file is unlinked, so it disappears however the process exits. A later instance therefore
//! cannot find chunks that missed a delete.

mod extents;

use std::{
    fs::File,
    io,
    ops::Range,
    os::unix::fs::FileExt,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use infinicache_host::task;
use rustix::fs::{Advice, fadvise};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use self::extents::FreeExtents;

/// Maximum number of concurrent reads and writes, each on its own thread.
const THREADS: usize = 8;

/// Bytes of I/O after which the page cache is dropped, since it counts as container memory.
const PAGE_CACHE: u64 = 8 << 20;

/// A node's data file.
#[derive(Debug)]
pub(crate) struct Disk {
    /// The node's memory capacity in bytes.
    pub(crate) memory: u64,
    file: File,
    free: Mutex<FreeExtents>,
    cached: AtomicU64,
    threads: Arc<Semaphore>,
    /// Limits the bytes waiting to be written. `read_buffers` does so for bytes waiting to be sent.
    write_buffers: Arc<Semaphore>,
    read_buffers: Arc<Semaphore>,
}

/// A unit stored in the file. Its extents are freed on drop, so never during a read.
#[derive(Debug)]
pub(crate) struct DiskUnit {
    disk: Arc<Disk>,
    extents: Box<[Range<u64>]>,
    pub(crate) length: usize,
}

/// Bytes that count against the read buffer limit until they are sent.
struct ReadBuffer {
    bytes: Bytes,
    _counted: OwnedSemaphorePermit,
}

impl Disk {
    /// Creates a disk that uses `capacity` bytes of `file`, and less than half of `memory`.
    pub(crate) fn new(file: File, capacity: u64, memory: u64) -> Arc<Self> {
        // Read-ahead is useless, as the next unit belongs to another chunk. Failure is harmless.
        let _ = fadvise(&file, 0, None, Advice::Random);
        let bytes = |part: u64| Arc::new(Semaphore::new((memory / part).min(1 << 28) as usize));
        Arc::new(Self {
            memory,
            file,
            free: Mutex::new(FreeExtents::new(capacity)),
            cached: AtomicU64::new(0),
            threads: Arc::new(Semaphore::new(THREADS)),
            write_buffers: bytes(4),
            read_buffers: bytes(8),
        })
    }

    /// Reserves memory for a unit to be written. Returns `None` if the disk is too far behind.
    pub(crate) fn admit(&self, length: usize) -> Option<OwnedSemaphorePermit> {
        // A small unit keeps its whole receive buffer alive.
        let weight = length.max(32 << 10) as u32;
        self.write_buffers
            .clone()
            .try_acquire_many_owned(weight)
            .ok()
    }

    /// Returns the bytes that [`admit`](Self::admit) would accept now.
    pub(crate) fn free_write_buffers(&self) -> usize {
        self.write_buffers.available_permits()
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
        let extents = self.free().allocate(bytes.len() as u64);
        let unit = DiskUnit {
            extents: extents.ok_or(io::ErrorKind::StorageFull)?,
            length: bytes.len(),
            disk: self.clone(),
        };
        self.on_thread(move || {
            unit.each_extent(|file, part, offset| file.write_all_at(&bytes[part], offset))?;
            Ok(unit)
        })
        .await
    }

    async fn on_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let thread = self.threads.clone().acquire_owned().await;
        task::spawn_blocking(move || {
            let _thread = thread;
            work()
        })
        .await?
    }

    /// Records `bytes` of I/O, and drops the file's page cache every [`PAGE_CACHE`] bytes.
    fn bound_page_cache(&self, bytes: u64) -> io::Result<()> {
        let before = self.cached.fetch_add(bytes, Relaxed);
        if before / PAGE_CACHE != (before + bytes) / PAGE_CACHE {
            // The kernel drops clean pages only.
            self.file.sync_data()?;
            let _ = fadvise(&self.file, 0, None, Advice::DontNeed);
        }
        Ok(())
    }

    fn free(&self) -> MutexGuard<'_, FreeExtents> {
        self.free.lock().expect("extent lock is poisoned")
    }
}

impl DiskUnit {
    pub(crate) async fn read(self: Arc<Self>) -> io::Result<Bytes> {
        let disk = self.disk.clone();
        disk.on_thread(move || self.read_blocking())
            .await
            .map(Bytes::from)
    }

    pub(crate) fn read_blocking(&self) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.length];
        self.each_extent(|file, part, offset| file.read_exact_at(&mut bytes[part], offset))?;
        Ok(bytes)
    }

    /// Calls `transfer` for each extent, with its range in the unit and its offset in the file.
    fn each_extent(
        &self,
        mut transfer: impl FnMut(&File, Range<usize>, u64) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut start = 0;
        for extent in &self.extents {
            let end = self
                .length
                .min(start + (extent.end - extent.start) as usize);
            transfer(&self.disk.file, start..end, extent.start)?;
            start = end;
        }
        self.disk
            .bound_page_cache(self.length.next_multiple_of(4096) as u64)
    }
}

impl Drop for DiskUnit {
    fn drop(&mut self) {
        let mut free = self.disk.free();
        self.extents.iter().for_each(|it| free.release(it.clone()));
    }
}

impl AsRef<[u8]> for ReadBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
