//! A set of long-running background tasks.

use std::future::Future;

use infinicache_host::task;
use tokio_util::task::AbortOnDropHandle;

/// A set of tasks that are aborted when it is dropped.
#[derive(Default)]
pub struct BackgroundTasks(Vec<AbortOnDropHandle<()>>);

impl BackgroundTasks {
    /// Runs `work` until it completes or this set is dropped.
    pub fn spawn(&mut self, work: impl Future<Output = ()> + Send + 'static) {
        self.0.push(AbortOnDropHandle::new(task::spawn(work)));
    }
}
