//! Schedules requests at a fixed rate, regardless of how long earlier ones take.
//!
//! Request n is due n / rate seconds after the start, and its latency is measured from then rather
//! than from when it was sent. A server that stalls for a second therefore delays every request due
//! in that second, as it would for real users. A generator that waits for each reply before sending
//! the next request hides this (*coordinated omission*).

use std::time::Duration;

/// One connection's share of a schedule that several connections follow together.
#[derive(Clone, Debug)]
pub struct Schedule {
    /// Number of this connection's next request, counted across all connections.
    next: u64,
    /// Total number of requests across all connections.
    end: u64,
    connections: u64,
    rate: f64,
}

impl Schedule {
    /// Creates the schedule for connection number `connection` of `connections`. Together they send
    /// `requests` requests, at `rate` per second.
    pub fn new(rate: f64, requests: u64, connection: u64, connections: u64) -> Self {
        Self {
            next: connection,
            end: requests,
            connections,
            rate,
        }
    }

    /// Returns when the next request is due, relative to the start. `None` after the last.
    pub fn next_due(&self) -> Option<Duration> {
        (self.next < self.end).then(|| Duration::from_secs_f64(self.next as f64 / self.rate))
    }

    /// Takes the next request if it is due by `now`, and returns its due time.
    pub fn take(&mut self, now: Duration) -> Option<Duration> {
        let due = self.next_due().filter(|due| *due <= now)?;
        self.next += self.connections;
        Some(due)
    }

    /// Returns the number of remaining requests.
    pub fn remaining(&self) -> u64 {
        self.end
            .saturating_sub(self.next)
            .div_ceil(self.connections)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    #[test]
    fn connections_interleave_evenly() {
        let mut due = Vec::new();
        for connection in 0..4 {
            let mut schedule = Schedule::new(1000.0, 10, connection, 4);
            let left = schedule.remaining();
            let before = due.len();
            while let Some(at) = schedule.take(Duration::MAX) {
                due.push(at);
            }
            assert_eq!((due.len() - before) as u64, left);
            assert_eq!(schedule.remaining(), 0);
        }
        due.sort_unstable();
        assert_eq!(due, (0..10).map(|n| MILLISECOND * n).collect::<Vec<_>>());
    }

    #[test]
    fn request_is_not_taken_before_it_is_due() {
        let mut schedule = Schedule::new(1000.0, 100, 1, 2);
        assert_eq!(schedule.take(Duration::ZERO), None);
        assert_eq!(schedule.next_due(), Some(MILLISECOND));
        assert_eq!(schedule.take(MILLISECOND), Some(MILLISECOND));
        assert_eq!(schedule.take(MILLISECOND), None);
    }

    #[test]
    fn delayed_requests_keep_their_due_times() {
        let mut schedule = Schedule::new(1000.0, 1000, 0, 1);
        let mut late = Vec::new();
        while let Some(due) = schedule.take(MILLISECOND * 500) {
            late.push(MILLISECOND * 500 - due);
        }
        assert_eq!(late.len(), 501);
        assert_eq!(late[0], MILLISECOND * 500);
        assert_eq!(late[250], MILLISECOND * 250);
        assert_eq!(late[500], Duration::ZERO);
    }
}
