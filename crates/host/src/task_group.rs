//! A task group: many futures that share a few tasks.
//!
//! A worker of tokio wakes another thread as soon as two tasks are ready. Twelve links on tasks of
//! their own do that at each request, and the wake costs more than the work that it hands over. On one
//! task they are ready as one.

use std::{
    future::pending,
    num::NonZero,
    panic::AssertUnwindSafe,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::{sync::mpsc, task::unconstrained};

use crate::task;

/// Cores to a task: those who wait for the futures have as much to do.
const CORES_EACH: usize = 2;

/// Runs futures to their end, also once it is dropped.
#[derive(Debug)]
pub struct TaskGroup {
    tasks: Vec<mpsc::Sender<BoxFuture<'static, ()>>>,
    next: AtomicUsize,
}

impl TaskGroup {
    /// Starts as many tasks as suit this machine.
    pub fn start() -> Self {
        let start = |_| {
            let (sender, added) = mpsc::channel(1);
            task::spawn(run(added));
            sender
        };
        let count = task::cores().map_or(1, NonZero::get).div_ceil(CORES_EACH);
        Self {
            tasks: (0..count).map(start).collect(),
            next: AtomicUsize::new(0),
        }
    }

    /// Adds a future, which has to yield by itself: with tokio's budget, one would use up that of all.
    pub async fn add(&self, future: impl Future<Output = ()> + Send + 'static) {
        let task = &self.tasks[self.next.fetch_add(1, Relaxed) % self.tasks.len()];
        let alone = AssertUnwindSafe(unconstrained(future)).catch_unwind();
        // That fails only while the runtime stops.
        let _ = task.send(alone.map(drop).boxed()).await;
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
    while running.len() > 1 {
        running.next().await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_future_outlives_its_group_and_the_panics_of_others() {
        let group = TaskGroup::start();
        let ((ask, asked), (answer, answered)) = (oneshot::channel(), oneshot::channel());
        group
            .add(async { answer.send(asked.await.unwrap()).unwrap() })
            .await;
        for _ in 0..3 * group.tasks.len() {
            group.add(async { panic!("alone") }).await;
        }
        drop(group);
        tokio::task::yield_now().await;
        ask.send(7).unwrap();
        assert_eq!(answered.await, Ok(7));
    }
}
