//! Shuts a cache down, and checks that no process is left behind.

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use rustix::process::Signal;

use super::Cluster;
use crate::processes::{is_running, kill};

/// How long a shutdown may take: longer than all grace periods of `up` and a final backup together.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);

/// The number of log lines that are printed if the test failed.
const LAST_LINES: usize = 200;

impl Cluster {
    /// Sends a signal to `up`.
    pub(crate) fn signal(&self, signal: Signal) {
        kill(self.up.id().unwrap().into(), signal);
    }

    /// Sends a signal to `up`, waits for its successful exit, and returns the log.
    pub(crate) async fn stop(&mut self, signal: Signal) -> String {
        self.signal(signal);
        let status = tokio::time::timeout(super::WAIT_TIMEOUT, self.up.wait()).await;
        assert!(status.expect("the cache stops").unwrap().success());
        self.logged()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let failed = thread::panicking();
        if failed {
            let log = fs::read_to_string(&self.log).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let last = &lines[lines.len().saturating_sub(LAST_LINES)..];
            println!("{} of {} lines logged:", last.len(), lines.len());
            last.iter().for_each(|line| println!("{line}"));
        }
        let _ = fs::remove_file(&self.log);
        // There is no ID if the process was already reaped.
        let Some(up) = self.up.id().map(u64::from) else {
            return;
        };
        kill(up, Signal::TERM);
        // A test that fails may leave `up` frozen.
        kill(up, Signal::CONT);
        let ended = within(STOP_TIMEOUT, || {
            self.up.try_wait().is_ok_and(|status| status.is_some())
        });
        let left = within(Duration::from_secs(20), || children(up).is_empty());
        let left = if left { Vec::new() } else { children(up) };
        left.iter().for_each(|pid| kill(*pid, Signal::KILL));
        if !failed {
            assert!(ended, "the cache did not exit");
            assert!(left.is_empty(), "processes were left behind: {left:?}");
        }
    }
}

/// Returns whether `condition` becomes true within `limit`.
fn within(limit: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let deadline = Instant::now() + limit;
    while !condition() {
        if Instant::now() >= deadline {
            return false;
        }
        thread::sleep(Duration::from_millis(10));
    }
    true
}

/// Returns the running processes that `up` started, identified by the leash variable.
fn children(up: u64) -> Vec<u64> {
    let mark = format!("{}={up}", infinicache::leash::PARENT);
    let is_child = |pid: &u64| {
        // If it is unreadable, the process belongs to another user or has exited.
        let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        environment
            .split(|byte| *byte == 0)
            .any(|entry| entry == mark.as_bytes())
    };
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    processes
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(|pid| is_child(pid) && is_running(*pid))
        .collect()
}
