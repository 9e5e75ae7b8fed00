//! The process's memory usage and limits, and allocator tuning.

use std::{path::Path, time::Duration};

use tikv_jemalloc_ctl::{Access, AsName, Mib, background_thread};
use tracing::warn;

/// The time that the allocator keeps freed memory before returning it to the OS.
///
/// It is long enough that a busy process reuses memory without page faults.
const DECAY: Duration = Duration::from_secs(2);

/// The mount point of a container's own cgroup.
const CONTROL_GROUP: &str = "/sys/fs/cgroup";

/// The threshold above which a cgroup limit means unlimited.
const UNLIMITED: u64 = 1 << 60;

/// Configures jemalloc to return freed memory to the OS after a short delay, even while the process
/// is idle. Harmless if jemalloc is not the global allocator.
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
pub fn allocator_page_bytes() -> Option<u64> {
    let bytes: usize = b"arenas.page\0".name().read().ok()?;
    Some(bytes as u64)
}

/// Returns the process's resident memory in bytes, or 0 if unavailable.
pub fn resident_bytes() -> u64 {
    // The second field of `statm` is the resident page count. The file only exists on Linux.
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages = statm
        .split_whitespace()
        .nth(1)
        .and_then(|pages| pages.parse::<u64>().ok());
    pages.unwrap_or(0) * rustix::param::page_size() as u64
}

/// Returns the machine's total memory in bytes, or 0 if unavailable.
pub fn machine_bytes() -> u64 {
    // `MemTotal: 24683768 kB`
    let text = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kilobytes = total.and_then(|total| total.split_whitespace().next()?.parse::<u64>().ok());
    kilobytes.unwrap_or(0) * 1024
}

/// Returns the container's memory limit in bytes, or `None` if there is no container or no limit.
pub fn container_limit() -> Option<u64> {
    limit_of(Path::new(CONTROL_GROUP))
}

/// Returns the memory limit of the cgroup (v2 or v1) mounted at `root`.
fn limit_of(root: &Path) -> Option<u64> {
    ["memory.max", "memory/memory.limit_in_bytes"]
        .into_iter()
        .find_map(|file| std::fs::read_to_string(root.join(file)).ok())
        // cgroup v2 reports `max` for no limit, which fails to parse.
        .and_then(|limit| limit.trim().parse().ok())
        .filter(|limit| *limit < UNLIMITED)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn limit_is_read_from_cgroup_v1_and_v2() {
        let root = std::env::temp_dir().join(format!("infinicache-limit-{}", std::process::id()));
        fs::create_dir_all(root.join("memory")).unwrap();
        assert_eq!(limit_of(&root), None);
        for (file, text, limit) in [
            (
                "memory/memory.limit_in_bytes",
                "268435456\n",
                Some(256 << 20),
            ),
            (
                "memory/memory.limit_in_bytes",
                "9223372036854771712\n",
                None,
            ),
            ("memory.max", "134217728\n", Some(128 << 20)),
            ("memory.max", "max\n", None),
        ] {
            fs::write(root.join(file), text).unwrap();
            assert_eq!(limit_of(&root), limit, "{file}: {text}");
        }
        fs::remove_dir_all(&root).unwrap();
    }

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
        let bytes = allocator_page_bytes().unwrap();
        assert!(bytes.is_power_of_two() && bytes >= rustix::param::page_size() as u64);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn resident_bytes_is_nonzero() {
        assert!(resident_bytes() > 0);
    }
}
