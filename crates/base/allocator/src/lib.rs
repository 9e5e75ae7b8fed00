//! Makes jemalloc the global allocator of each program that uses this crate, and tunes it.
//!
//! Only the programs' entry points may use it. It is a crate of its own so that every allocation runs
//! optimized code even if the program's crate is unoptimized, and so that no library waits for
//! jemalloc's slow build.
#![deny(unsafe_code)]

use std::time::Duration;

use tikv_jemalloc_ctl::{Access, Mib, Name, Result, arenas::narenas, background_thread};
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

fn decay_after(time: Duration) -> Result<()> {
    let time = time.as_millis() as isize;
    decay_setting(None)?.write(time)?;
    // That only sets the default for new arenas. Existing ones, up to one per thread, need it too.
    for arena in 0..narenas::read()? {
        // Fails for arenas that do not exist yet, which will use the default.
        let _ = decay_setting(Some(arena))?.write(time);
    }
    Ok(())
}

/// Returns the setting for the decay time of an `arena` in milliseconds, or for that of new arenas.
#[allow(unsafe_code, reason = "the library has no safe name for this setting")]
fn decay_setting(arena: Option<u32>) -> Result<Mib<isize>> {
    let scope = arena.map_or("arenas".into(), |arena| format!("arena.{arena}"));
    let name = format!("{scope}.dirty_decay_ms\0");
    // SAFETY: jemalloc defines both settings as `ssize_t`, and checks each value that is written.
    unsafe { Name::<isize>::new(name.as_bytes()) }?.mib()
}

/// Returns the page size that the allocator was built for, in bytes. It may exceed the kernel's.
#[allow(unsafe_code, reason = "the library has no safe name for this setting")]
pub fn page_bytes() -> Option<u64> {
    // SAFETY: jemalloc defines this setting as a `size_t` that can only be read.
    let name = unsafe { Name::<usize>::from_c_str(c"arenas.page") };
    Some(name.ok()?.read().ok()? as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decay_time_is_applied_to_all_arenas() {
        decay_after(Duration::from_millis(1234)).unwrap();
        for arena in [None, Some(0)] {
            assert_eq!(decay_setting(arena).unwrap().read().unwrap(), 1234);
        }
        background_thread::write(true).unwrap();
    }

    #[test]
    fn allocator_page_is_a_multiple_of_kernel_page() {
        let bytes = page_bytes().unwrap();
        assert!(bytes.is_power_of_two() && bytes >= rustix::param::page_size() as u64);
    }
}
