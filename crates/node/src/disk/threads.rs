//! Limits the threads that wait for the disk, and notices when they hang.
//!
//! A system call cannot be cancelled, so a hung disk keeps its threads. The requests must not wait with them: a link
//! stops reading when too many replies are due, and the proxy would then take the whole node for dead.

use std::{
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use infinicache_host::clock;
use infinicache_wire::message::DiskTime;
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout_at,
};

/// Maximum number of concurrent reads, and of concurrent writes.
const THREADS: usize = 8;

/// How long the disk may complete nothing. It is below the time for which callers wait for a unit.
const HANG_TIMEOUT: Duration = Duration::from_secs(5);

/// How long one operation may take while others complete, including its wait for a thread.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(30);

/// A timeout that is noticed later than this means that the process was paused, and its threads with it.
const PAUSED: Duration = Duration::from_secs(1);

/// The threads for one direction. Reads have their own, because a frozen file system stops only writes.
#[derive(Debug)]
pub(super) struct Threads {
    permits: Arc<Semaphore>,
    /// When an operation last got a thread.
    last_start: Mutex<Instant>,
    /// When an operation last ended.
    progress: Arc<Mutex<Instant>>,
    time: Arc<Mutex<DiskTime>>,
}

/// The right to block one thread. Drop it when the system call has returned.
pub(super) struct Thread {
    _permit: OwnedSemaphorePermit,
    progress: Arc<Mutex<Instant>>,
    began: Instant,
    time: Arc<Mutex<DiskTime>>,
}

impl Threads {
    pub(super) fn new() -> Self {
        Self {
            permits: Arc::new(Semaphore::new(THREADS)),
            last_start: Mutex::new(clock::now()),
            progress: Arc::new(Mutex::new(clock::now())),
            time: Arc::default(),
        }
    }

    /// Returns how long the operations have held their threads. That leaves out their wait for one.
    pub(super) fn time(&self) -> DiskTime {
        *self.time.lock()
    }

    pub(super) async fn take(&self) -> Thread {
        let permit = self.permits.clone().acquire_owned().await;
        self.start(permit.expect("the semaphore is never closed"))
    }

    pub(super) fn try_take(&self) -> Option<Thread> {
        let permit = self.permits.clone().try_acquire_owned().ok()?;
        Some(self.start(permit))
    }

    fn start(&self, permit: OwnedSemaphorePermit) -> Thread {
        let began = clock::now();
        *self.last_start.lock() = began;
        Thread {
            began,
            time: self.time.clone(),
            _permit: permit,
            progress: self.progress.clone(),
        }
    }

    /// Awaits `operation`, or returns `None` if the disk hangs. That is immediate once all threads hang.
    pub(super) async fn unless_hung<T>(&self, operation: impl Future<Output = T>) -> Option<T> {
        let mut operation = pin!(operation);
        let mut began = clock::now();
        loop {
            let since = self.idle_since(began);
            let until = (since + HANG_TIMEOUT)
                .min(began + OPERATION_TIMEOUT)
                .max(clock::now());
            if let Ok(output) = timeout_at(until.into(), &mut operation).await {
                return Some(output);
            }
            let now = clock::now();
            if now > until + PAUSED {
                began = now;
                *self.progress.lock() = now;
            } else if self.idle_since(began) <= since || now >= began + OPERATION_TIMEOUT {
                return None;
            }
        }
    }

    /// Returns since when the disk has kept an operation waiting that `began` at that time.
    ///
    /// A later operation that starts is no progress: each of them would otherwise postpone the timeout.
    fn idle_since(&self, began: Instant) -> Instant {
        let waits_since = if self.permits.available_permits() > 0 {
            began
        } else {
            began.min(*self.last_start.lock())
        };
        waits_since.max(*self.progress.lock())
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        let now = clock::now();
        *self.progress.lock() = now;
        let mut time = self.time.lock();
        time.operations += 1;
        time.micros += (now - self.began).as_micros() as u64;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test]
    async fn operation_counts_when_it_ends() {
        let threads = Threads::new();
        let thread = threads.take().await;
        sleep(Duration::from_millis(3)).await;
        assert_eq!(threads.time(), DiskTime::default());
        drop(thread);
        let time = threads.time();
        assert!(time.operations == 1 && time.micros >= 3000, "{time:?}");
    }

    #[tokio::test]
    async fn only_an_operation_that_ends_is_progress() {
        let threads = Threads::new();
        let began = clock::now();
        let _hung = threads.take().await;
        sleep(Duration::from_millis(3)).await;
        let later = threads.take().await;
        assert_eq!(threads.idle_since(began), began);
        drop(later);
        assert!(threads.idle_since(began) > began);
    }
}
