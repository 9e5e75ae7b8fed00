//! Limits how many connections with a backlog of input are runnable at a time.
//!
//! A connection with more data to read is runnable again as soon as it yields. With a thousand of
//! them, each scheduler round runs them all. A node's reply needs several rounds to be processed,
//! so the proxy would lose its lease. Only a few are therefore runnable, and the others wait.

use std::sync::Arc;

use tokio::{sync::Semaphore, task};

/// Maximum number of runnable busy connections: enough to occupy the cores of a large machine.
const MAX_RUNNABLE: usize = 16;

/// A fair queue for connections with a backlog of input. Clones share the queue.
#[derive(Clone, Debug)]
pub struct Turns(Arc<Semaphore>);

impl Default for Turns {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_RUNNABLE)))
    }
}

impl Turns {
    /// Yields to all connections that are already waiting, and resumes after them.
    pub(crate) async fn next(&self) {
        let _ready = self.0.acquire().await;
        task::yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use super::*;

    #[tokio::test]
    async fn light_task_waits_for_few_busy_tasks() {
        let (turns, taken) = (Turns::default(), Arc::new(AtomicUsize::new(0)));
        for _ in 0..100 * MAX_RUNNABLE {
            let (turns, taken) = (turns.clone(), taken.clone());
            task::spawn(async move {
                loop {
                    turns.next().await;
                    taken.fetch_add(1, Relaxed);
                }
            });
        }
        let rounds = 20;
        let sends_little = || async move {
            for _ in 0..rounds {
                task::yield_now().await;
            }
        };
        // Let all busy tasks start.
        task::spawn(sends_little()).await.unwrap();
        let before = taken.load(Relaxed);
        task::spawn(sends_little()).await.unwrap();
        let taken = taken.load(Relaxed) - before;
        assert!((1..10 * rounds * MAX_RUNNABLE).contains(&taken), "{taken}");
    }
}
