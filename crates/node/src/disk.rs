//! The bytes of units in one file, which never grows beyond the node's capacity.
//!
//! The file has no name. So it goes with the process however that ends, and no later instance finds
//! chunks that have missed a delete.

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

/// Reads and writes that run at once, each on a thread.
const THREADS: usize = 8;

/// Bytes that may pass through the page cache before it is emptied: it counts as the container's memory.
const PAGE_CACHE: u64 = 8 << 20;

/// The file of a node.
#[derive(Debug)]
pub(crate) struct Disk {
    /// Bytes of the node's memory.
    pub(crate) memory: u64,
    file: File,
    free: Mutex<FreeExtents>,
    cached: AtomicU64,
    threads: Arc<Semaphore>,
    /// Bytes of units that wait to be written, and of those that were read and wait to be sent.
    write_buffers: Arc<Semaphore>,
    read_buffers: Arc<Semaphore>,
}

/// A unit in the file. Its extents are free again when this is dropped, so not while it is read.
#[derive(Debug)]
pub(crate) struct DiskUnit {
    disk: Arc<Disk>,
    extents: Box<[Range<u64>]>,
    pub(crate) length: usize,
}

/// Bytes that count for the read buffers until they are sent.
struct ReadBuffer {
    bytes: Bytes,
    _counted: OwnedSemaphorePermit,
}

impl Disk {
    /// Uses `capacity` bytes of `file`, and less than half of `memory`.
    pub(crate) fn new(file: File, capacity: u64, memory: u64) -> Arc<Self> {
        // What follows a unit is of another chunk. Advice that is not taken does no harm.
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

    /// Memory for a unit that is to be written; `None` if the disk is too far behind.
    pub(crate) fn admit(&self, length: usize) -> Option<OwnedSemaphorePermit> {
        // A short one keeps the buffer that it came in.
        let weight = length.max(32 << 10) as u32;
        self.write_buffers
            .clone()
            .try_acquire_many_owned(weight)
            .ok()
    }

    /// Waits for memory for an answer of `length` bytes; what makes its bytes hold that until they are sent.
    /// Transfers take none: they have a window, and would wait for each other.
    pub(crate) async fn reserve_answer(&self, length: u32) -> impl FnOnce(Bytes) -> Bytes + use<> {
        let _counted = self
            .read_buffers
            .clone()
            .acquire_many_owned(length)
            .await
            .expect("never closed");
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

    /// Empties the page cache if that is due, now that `bytes` more are in it.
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
        self.free.lock().expect("extents do not panic")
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

    /// Moves each part of the unit to or from its offset in the file.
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
