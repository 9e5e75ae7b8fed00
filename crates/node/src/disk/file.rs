//! A real file as a [`Device`].
//!
//! Reads and writes bypass the page cache, which would cost a copy and count as the container's memory. Some file
//! systems refuse that, and others accept the flag but then refuse transfers in blocks of 4 KiB. There the file goes
//! through the page cache, and each write is synced.

use std::{
    fs::{self, File},
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    io::{self, IoSliceMut},
    ops::Range,
    os::unix::fs::{FileExt, MetadataExt},
    sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
};

use infinicache_host::task;
use parking_lot::Mutex;
use tracing::warn;

use super::{
    block::{ALIGNMENT, Block},
    device::{Access, Device, Space},
};

#[derive(Debug)]
pub(crate) struct FileDevice {
    file: File,
    file_system: u64,
    is_direct: AtomicBool,
    /// Held from a sync until its failure is counted.
    syncing: Mutex<()>,
    failed_syncs: AtomicU64,
}

impl FileDevice {
    /// Takes over an empty file, and tries direct I/O on it.
    pub(crate) fn new(file: File) -> io::Result<Self> {
        // Device numbers repeat on other hosts. All containers of a host see the same boot ID.
        let boot = fs::read("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        let device = Self {
            file_system: hasher.hash_one((boot, file.metadata()?.dev())),
            is_direct: AtomicBool::new(set_direct(&file, true).is_ok()),
            file,
            syncing: Mutex::default(),
            failed_syncs: AtomicU64::new(0),
        };
        // Other errors must not stop the node, because a full disk may get room again. The first write that is
        // refused for its alignment then falls back instead.
        let (mut block, offset) = (Block::new(ALIGNMENT), ALIGNMENT as u64);
        if device.write_at(&block, offset).is_ok() {
            let _ = device.read_at(&mut [IoSliceMut::new(&mut block)], offset);
            let _ = device.file.set_len(0);
        }
        Ok(device)
    }

    /// Runs `transfer`, and runs it again through the page cache if direct I/O refuses it.
    fn with_fallback<T>(&self, mut transfer: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let was_direct = self.is_direct.load(SeqCst);
        match transfer() {
            Err(error) if was_direct && error.kind() == io::ErrorKind::InvalidInput => {
                // Before the flag changes, so that every write through the page cache is synced.
                if self.is_direct.swap(false, SeqCst) {
                    warn!(event = "direct_io_refused", %error, "the disk refuses direct I/O; using the page cache, which is slower");
                }
                set_direct(&self.file, false)?;
                transfer()
            }
            result => result,
        }
    }

    /// Waits until the page cache has written the file. Fails if any sync has failed since there were
    /// `failures_before` such failures: the kernel reports an error to only one of the threads that it concerns.
    fn sync(&self, failures_before: u64) -> io::Result<()> {
        let _one_at_a_time = self.syncing.lock();
        let synced = self.file.sync_data();
        synced.inspect_err(|_| _ = self.failed_syncs.fetch_add(1, SeqCst))?;
        if self.failed_syncs.load(SeqCst) > failures_before {
            return Err(io::Error::other("a concurrent write has failed"));
        }
        Ok(())
    }
}

impl Device for FileDevice {
    fn dispatch(&self, _: Access, work: Box<dyn FnOnce() + Send>) {
        task::spawn_blocking(work);
    }

    fn read_at(&self, parts: &mut [IoSliceMut<'_>], offset: u64) -> io::Result<usize> {
        self.with_fallback(|| Ok(rustix::io::preadv(&self.file, parts, offset)?))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let failures_before = self.failed_syncs.load(SeqCst);
        self.with_fallback(|| self.file.write_all_at(bytes, offset))?;
        if self.is_direct.load(SeqCst) {
            return Ok(());
        }
        self.sync(failures_before)
    }

    #[cfg(target_os = "linux")]
    fn discard(&self, range: Range<u64>) -> io::Result<()> {
        use rustix::fs::{FallocateFlags, fallocate};
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        Ok(fallocate(
            &self.file,
            flags,
            range.start,
            range.end - range.start,
        )?)
    }

    #[cfg(not(target_os = "linux"))]
    fn discard(&self, _: Range<u64>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn space(&self) -> io::Result<Space> {
        let space = rustix::fs::fstatvfs(&self.file)?;
        // A file system without a size, such as ramfs, reports only zeros.
        let available_blocks = if space.f_blocks == 0 {
            u64::MAX
        } else {
            space.f_bavail
        };
        Ok(Space {
            file_system: self.file_system,
            total_bytes: space.f_blocks.saturating_mul(space.f_frsize),
            available_bytes: available_blocks.saturating_mul(space.f_frsize.max(1)),
        })
    }
}

#[cfg(target_os = "linux")]
fn set_direct(file: &File, is_direct: bool) -> io::Result<()> {
    use rustix::fs::{OFlags, fcntl_setfl};
    let flags = if is_direct {
        OFlags::DIRECT
    } else {
        OFlags::empty()
    };
    Ok(fcntl_setfl(file, flags)?)
}

#[cfg(not(target_os = "linux"))]
fn set_direct(_: &File, _: bool) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfer_that_direct_io_refuses_is_repeated_through_the_page_cache() {
        let device = FileDevice::new(tempfile::tempfile().unwrap()).unwrap();
        // No device takes this offset and length directly.
        device.write_at(b"odd", 1).unwrap();
        let mut read = [0; 3];
        let length = device.read_at(&mut [IoSliceMut::new(&mut read)], 1);
        assert_eq!((length.unwrap(), &read), (3, b"odd"));
    }

    #[test]
    fn write_fails_if_a_concurrent_sync_has() {
        let device = FileDevice::new(tempfile::tempfile().unwrap()).unwrap();
        device.failed_syncs.store(1, SeqCst);
        assert!(device.sync(0).is_err());
        assert!(device.sync(1).is_ok());
    }
}
