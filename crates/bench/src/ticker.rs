//! Wakes users when their next request is due.
//!
//! Tokio's timers have a resolution of 1 ms, which is longer than many requests take. A dedicated
//! thread therefore sleeps until the next request is due, and the OS wakes it within about 0.1 ms.
//! That delay is included in the measured latency.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use tokio::sync::Notify;

use crate::schedule::Schedule;

/// Longest sleep, which bounds how long the thread takes to notice that it should stop.
const MAX_SLEEP: Duration = Duration::from_millis(20);

/// One user's wakeup signal.
#[derive(Debug)]
pub struct Ticks(Arc<Notify>);

impl Ticks {
    /// Waits until a request has become due since the last tick.
    pub async fn next(&mut self) {
        self.0.notified().await;
    }
}

/// A handle to the ticker thread. Dropping it stops the thread.
#[derive(Debug)]
pub struct Ticker {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Ticker {
    /// Starts ticking for `users` users, which together send `rate` requests/s from `began`.
    ///
    /// # Errors
    ///
    /// Fails if the thread cannot be spawned.
    pub fn start(
        began: Instant,
        rate: f64,
        requests: u64,
        users: u64,
    ) -> io::Result<(Self, Vec<Ticks>)> {
        let notify: Vec<_> = (0..users).map(|_| Arc::new(Notify::new())).collect();
        let ticks = notify.iter().cloned().map(Ticks).collect();
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let tick = move || {
            let mut schedule = Schedule::new(rate, requests, 0, 1);
            let mut turn = notify.iter().cycle();
            while let Some(due) = schedule.next_due() {
                if stopped.load(Relaxed) {
                    break;
                }
                let now = began.elapsed();
                if now < due {
                    thread::sleep((due - now).min(MAX_SLEEP));
                    continue;
                }
                while schedule.take(now).is_some() {
                    turn.next().into_iter().for_each(|user| user.notify_one());
                }
            }
        };
        let thread = thread::Builder::new()
            .name("metronome".into())
            .spawn(tick)?;
        let ticker = Self {
            stop,
            thread: Some(thread),
        };
        Ok((ticker, ticks))
    }
}

impl Drop for Ticker {
    fn drop(&mut self) {
        self.stop.store(true, Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_user_gets_its_ticks_on_schedule() {
        let began = Instant::now();
        let (_ticker, ticks) = Ticker::start(began, 1000.0, 30, 3).unwrap();
        for (user, mut ticks) in ticks.into_iter().enumerate() {
            let mut schedule = Schedule::new(1000.0, 30, user as u64, 3);
            let mut taken = 0;
            while schedule.next_due().is_some() {
                ticks.next().await;
                while schedule.take(began.elapsed()).is_some() {
                    taken += 1;
                }
            }
            assert_eq!(taken, 10);
        }
        assert!(began.elapsed() >= Duration::from_millis(29));
    }
}
