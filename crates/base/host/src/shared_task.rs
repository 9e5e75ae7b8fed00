//! Runs many futures on a single task.
//!
//! A tokio worker wakes another thread whenever two tasks are ready. With twelve links on separate
//! tasks that happens on every request, and the wakeup costs more than the work that it hands over.
//! On a shared task, the links become ready together.

use std::{future::pending, panic::AssertUnwindSafe};

use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::{
    sync::{mpsc, oneshot},
    task::unconstrained,
};

use crate::task;

/// A handle to a task that runs many futures. The task ends when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct SharedTask(mpsc::Sender<BoxFuture<'static, ()>>);

impl SharedTask {
    /// Spawns the task.
    pub fn start() -> Self {
        let (sender, added) = mpsc::channel(1);
        task::spawn(run(added));
        Self(sender)
    }

    /// Runs `future` on the task. Returns `None` if it panics or the runtime shuts down.
    ///
    /// The future must yield on its own. It is exempt from tokio's cooperative budget, because one
    /// future could otherwise exhaust the budget of all.
    pub async fn run<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (done, output) = oneshot::channel();
        let alone = AssertUnwindSafe(unconstrained(future)).catch_unwind();
        self.0
            .send(alone.map(|it| drop(done.send(it))).boxed())
            .await
            .ok()?;
        output.await.ok()?.ok()
    }
}

async fn run(mut added: mpsc::Receiver<BoxFuture<'static, ()>>) {
    // The set yields once it has polled all its futures. This placeholder keeps it from being
    // empty, and is polled only once.
    let mut running = FuturesUnordered::from_iter([pending().boxed()]);
    loop {
        tokio::select! {
            biased;
            _ = running.next() => {}
            future = added.recv() => match future {
                Some(future) => running.push(future),
                None => break,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn futures_share_a_task_that_survives_panics() {
        let shared = SharedTask::start();
        let task = || shared.run(async { tokio::task::id() });
        let first = task().await.unwrap();
        assert_eq!(
            shared.run(async { panic!("expected panic") }).await,
            None::<()>
        );
        assert_eq!(task().await, Some(first));
    }
}
