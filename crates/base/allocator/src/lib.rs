//! Makes jemalloc the global allocator of each program that uses this crate, and tunes it.
//!
//! Only the programs' entry points may use it. It is a crate of its own so that every allocation runs
//! optimized code even if the program's crate is unoptimized, and so that no library waits for
//! jemalloc's slow build.
#![forbid(unsafe_code)]

use std::time::Duration;

use tikv_jemalloc_ctl::{Access, AsName, Mib, background_thread};
use tracing::warn;

/// Unit buffers are allocated and freed constantly. jemalloc reuses them without page faults, and gives
/// each large one its own pages, so that freeing it returns them to the system.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The time that the allocator keeps freed memory before returning it to the OS.
///
/// It is long enough that a busy process reuses memory without page faults.
const DECAY: Duration = Duration::from_secs(2);

/// Configures jemalloc to return freed memory to the OS after a short delay, even while the process
/// is idle.
pub fn enable_decay() {
    // Without the background thread, memory is only returned during later allocations.
    if let Err(error) = background_thread::write(true).and_then(|()| decay_after(DECAY)) {
        warn!(%error, "failed to configure jemalloc; freed memory may be returned to the OS late");
    }
}

fn decay_after(time: Duration) -> tikv_jemalloc_ctl::Result<()> {
    let time = time.as_millis() as isize;
    b"arenas.dirty_decay_ms\0".name().write(time)?;
    // That only sets the default for new arenas. Existing ones, up to one per thread, need it too.
    let arenas: u32 = b"arenas.narenas\0".name().read()?;
    let mut decay: Mib<[usize; 3]> = b"arena.0.dirty_decay_ms\0".name().mib()?;
    for arena in 0..arenas as usize {
        decay[1] = arena;
        // Fails for arenas that do not exist yet, which will use the default.
        let _ = decay.write(time);
    }
    Ok(())
}

/// Returns the page size that the allocator was built for, in bytes. It may exceed the kernel's.
pub fn page_bytes() -> Option<u64> {
    let bytes: usize = b"arenas.page\0".name().read().ok()?;
    Some(bytes as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decay_time_is_applied_to_all_arenas() {
        decay_after(Duration::from_millis(1234)).unwrap();
        for name in [&b"arenas.dirty_decay_ms\0"[..], b"arena.0.dirty_decay_ms\0"] {
            let time: isize = name.name().read().unwrap();
            assert_eq!(time, 1234);
        }
        background_thread::write(true).unwrap();
    }

    #[test]
    fn allocator_page_is_a_multiple_of_kernel_page() {
        let bytes = page_bytes().unwrap();
        assert!(bytes.is_power_of_two() && bytes >= rustix::param::page_size() as u64);
    }
}
