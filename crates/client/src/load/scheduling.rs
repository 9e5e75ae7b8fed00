//! Finds out how long the threads of this process wait for a CPU. Without Linux's `/proc`, they never seem to.

use std::{collections::BTreeMap, ffi::OsString, fs, time::Duration};

/// The time of threads on a CPU, and in the queue for one.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CpuTimes {
    pub(super) running: Duration,
    /// It includes the time for which a container's CPU limit has stopped them.
    pub(super) queued: Duration,
}

/// The times of each thread at one moment, by its ID.
#[derive(Debug)]
pub(super) struct Scheduling(BTreeMap<OsString, CpuTimes>);

impl Scheduling {
    pub(super) fn now() -> Self {
        let thread = |entry: fs::DirEntry| {
            let text = fs::read_to_string(entry.path().join("schedstat")).ok()?;
            let mut fields = text.split(' ');
            let mut next = || fields.next()?.parse().ok().map(Duration::from_nanos);
            let times = CpuTimes {
                running: next()?,
                queued: next()?,
            };
            Some((entry.file_name(), times))
        };
        let entries = fs::read_dir("/proc/self/task").into_iter().flatten();
        Self(entries.flatten().filter_map(thread).collect())
    }

    /// Returns the sum since `earlier` over the threads that still exist.
    pub(super) fn since(&self, earlier: &Self) -> CpuTimes {
        let mut sum = CpuTimes::default();
        for (id, times) in &self.0 {
            let before = earlier.0.get(id).copied().unwrap_or_default();
            sum.running += times.running.saturating_sub(before.running);
            sum.queued += times.queued.saturating_sub(before.queued);
        }
        sum
    }
}
