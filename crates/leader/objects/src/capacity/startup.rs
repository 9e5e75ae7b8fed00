//! Decides whether a pool has too few nodes for its parity because they are still starting.
//!
//! A pool that has lost nodes accepts writes with less parity, to stay available. One that is
//! starting makes them wait.

use std::time::{Duration, Instant};

use super::sizing::NODE_TIMEOUT;

/// How often a write checks whether enough nodes have started.
pub(crate) const POLL: Duration = Duration::from_millis(100);

/// The progress of a pool since it last had no members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Startup {
    /// No write has lacked nodes yet.
    #[default]
    Idle,
    /// Writes have lacked nodes since this time, when the last of this many members had joined.
    Waiting(Instant, usize),
    /// The pool has had enough members, or has values of an earlier leader.
    Complete,
}

impl Startup {
    /// Records the number of memory members in the view.
    pub(crate) fn observe(&mut self, members: usize, parity: usize, now: Instant) {
        match *self {
            _ if members == 0 => *self = Self::Idle,
            _ if members > parity => *self = Self::Complete,
            Self::Waiting(_, before) if members > before => *self = Self::Waiting(now, members),
            _ => {}
        }
    }

    /// Returns whether a write should wait for its parity. The first call starts the timeout.
    pub(crate) fn expects_nodes(&mut self, members: usize, now: Instant) -> bool {
        if *self == Self::Idle {
            *self = Self::Waiting(now, members);
        }
        matches!(*self, Self::Waiting(since, _) if now < since + NODE_TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_wait_while_nodes_keep_arriving_but_not_after_a_loss() {
        let start = Instant::now();
        let mut startup = Startup::default();
        for (timeouts, members, waits) in [
            (0, 0, true),
            (1, 0, true),
            (2, 1, true),
            (3, 2, true),
            (4, 2, false),
            (4, 0, true),
            (4, 3, false),
            (4, 1, false),
        ] {
            let now = start + timeouts * NODE_TIMEOUT;
            startup.observe(members, 2, now);
            assert_eq!(startup.expects_nodes(members, now), waits, "{startup:?}");
        }
    }
}
