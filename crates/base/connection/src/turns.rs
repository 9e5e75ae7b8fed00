//! Turns: peers that send much at once are read one after the other, but for a few.
//!
//! Each of their tasks is ready to run again as soon as it has run, for there is more to be read. A
//! thousand of them would each be run once before anything else is: an answer of a node takes
//! several such rounds until it is taken in, and the proxy would lose its lease. So only a few are
//! ready at a time, and the others wait for these.

use std::sync::Arc;

use tokio::{sync::Semaphore, task};

/// How many are ready to run at once: as many as keep the cores of a large machine busy.
const READY: usize = 16;

/// Whose turn it is. Clones are handles to the same.
#[derive(Clone, Debug)]
pub struct Turns(Arc<Semaphore>);

impl Default for Turns {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(READY)))
    }
}

impl Turns {
    /// Waits for the turn of one who has had it just now, and lets all others go first.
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
    async fn who_sends_little_waits_for_few_of_those_who_send_much() {
        let (turns, taken) = (Turns::default(), Arc::new(AtomicUsize::new(0)));
        for _ in 0..100 * READY {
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
        // Each of them begins.
        task::spawn(sends_little()).await.unwrap();
        let before = taken.load(Relaxed);
        task::spawn(sends_little()).await.unwrap();
        let taken = taken.load(Relaxed) - before;
        assert!((1..10 * rounds * READY).contains(&taken), "{taken}");
    }
}
