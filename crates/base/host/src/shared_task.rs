//! A task that many futures share.
//!
//! A worker of tokio wakes another thread as soon as two tasks are ready. Twelve links on tasks of
//! their own do that at each request, and the wake costs more than the work that it hands over. On one
//! task they are ready as one.

use std::{future::pending, panic::AssertUnwindSafe};

use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::{
    sync::{mpsc, oneshot},
    task::unconstrained,
};

use crate::task;

/// Clones are handles to the same task; it ends with the last.
#[derive(Clone, Debug)]
pub struct SharedTask(mpsc::Sender<BoxFuture<'static, ()>>);

impl SharedTask {
    /// Starts one.
    pub fn start() -> Self {
        let (sender, added) = mpsc::channel(1);
        task::spawn(run(added));
        Self(sender)
    }

    /// Runs a future there; `None` if it panics, or the runtime stops.
    ///
    /// It has to yield by itself: with tokio's budget, one would use up that of all.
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
    // The set yields whenever it has polled all of its futures. It does not poll this one again.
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
    async fn futures_run_on_one_task_which_outlives_their_panics() {
        let shared = SharedTask::start();
        let task = || shared.run(async { tokio::task::id() });
        let first = task().await.unwrap();
        assert_eq!(shared.run(async { panic!("alone") }).await, None::<()>);
        assert_eq!(task().await, Some(first));
    }
}
