//! Lets the tasks of one runtime call code that belongs to [another](crate::isolated).
//!
//! The caller polls the future itself, which spares it two thread switches. What that future spawns, and
//! its timers, belong to the other runtime, and so end with it.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::{PoisonError, RwLock},
    task::Poll,
};

use tokio::{runtime::Handle, sync::Notify};

/// Access to a runtime, until it is closed.
#[derive(Debug)]
pub struct RuntimeAccess {
    /// Locked during each poll, because a timer panics once its runtime has shut down.
    is_open: RwLock<bool>,
    closed: Notify,
    handle: Handle,
    #[cfg(feature = "simulation")]
    process: Option<crate::simulation::Process>,
}

impl RuntimeAccess {
    /// Returns access to the current runtime. It must be [closed](Self::close) before that shuts down.
    pub fn to_current() -> Self {
        Self {
            is_open: RwLock::new(true),
            closed: Notify::new(),
            handle: Handle::current(),
            #[cfg(feature = "simulation")]
            process: crate::simulation::Process::current(),
        }
    }

    /// Ends all calls. Blocks until the polls in progress have returned.
    pub fn close(&self) {
        *self.is_open.write().unwrap_or_else(PoisonError::into_inner) = false;
        self.closed.notify_waiters();
    }

    /// Runs `future` within the runtime. Returns `None` if the access is closed first.
    pub async fn run<F: Future>(&self, mut future: Pin<&mut F>) -> Option<F::Output> {
        let mut closed = pin!(self.closed.notified());
        poll_fn(|context| {
            let is_open = self.is_open.read().unwrap_or_else(PoisonError::into_inner);
            if !*is_open {
                return Poll::Ready(None);
            }
            match self.enter(|| future.as_mut().poll(context)) {
                Poll::Ready(output) => Poll::Ready(Some(output)),
                Poll::Pending => closed.as_mut().poll(context).map(|()| None),
            }
        })
        .await
    }

    fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        #[cfg(feature = "simulation")]
        if let Some(process) = &self.process {
            return process.enter(work);
        }
        let _entered = self.handle.enter();
        work()
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, thread, time::Duration};

    use tokio::{runtime::Builder, time::sleep};

    use super::*;

    #[test]
    fn call_uses_the_other_runtime_and_ends_when_that_is_closed() {
        let other = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("other")
            .enable_time()
            .build()
            .unwrap();
        let access = Arc::new(other.block_on(async { RuntimeAccess::to_current() }));
        let own = Builder::new_current_thread().build().unwrap();

        let spawning = pin!(async {
            tokio::spawn(async { thread::current().name().map(str::to_owned) }).await
        });
        let name = own.block_on(access.run(spawning)).unwrap().unwrap();
        assert_eq!(name.as_deref(), Some("other"));

        let closing = access.clone();
        let sleeping = pin!(async move {
            thread::spawn(move || {
                closing.close();
                drop(other);
            });
            sleep(Duration::from_secs(3600)).await;
        });
        assert_eq!(own.block_on(access.run(sleeping)), None);
    }
}
