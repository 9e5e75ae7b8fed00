//! Computes how long a node's pod runs without a request.
//!
//! ```text
//!   last request        window ends       retention ends        grace ends
//!    ├────────────────────┼─────────────────────┼──── 30 s ──┬────────┤
//!    │ the request is     │ desired scale is 0, │ no SIGTERM │ drain  │
//!    │ still counted      │ but the pod is kept │ yet        │        │
//! ```
//!
//! The proxy wakes each node that holds data three times per window. Without a proxy, nodes keep
//! running for the rest of the window plus the retention period, which is the outage that they
//! survive. If the whole cache is empty, the operator or the leader ends the retention early.

use std::time::Duration;

use anyhow::{Result, ensure};

/// The range that Knative accepts for `window`.
const WINDOW: (Duration, Duration) = (Duration::from_secs(6), Duration::from_hours(1));

/// The maximum that Knative accepts for `scale-to-zero-pod-retention-period`.
const LONGEST_RETENTION: Duration = Duration::from_hours(1);

/// The lifetime of a pod after its last request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PodLifetime {
    /// How long a request keeps the pod running.
    pub window: Duration,
    /// How long the pod is kept after the window.
    pub retention: Duration,
}

impl PodLifetime {
    /// Returns the lifetime with which nodes survive a proxy outage of length `outage`.
    ///
    /// The proxy may fail just before its next wake, a third of a window after the last one. The
    /// rest of the window is reserved for the next proxy to start, so the retention period must
    /// cover the whole outage.
    ///
    /// # Errors
    ///
    /// Fails if Knative would reject or not honor one of the durations.
    pub fn surviving(outage: Duration, window: Duration) -> Result<Self> {
        for (flag, span) in [("--survive-outage", outage), ("--idle-window", window)] {
            ensure!(
                span.subsec_nanos() == 0,
                "{flag} is {span:?}, but must be whole seconds"
            );
        }
        let (shortest, longest) = WINDOW;
        ensure!(
            (shortest..=longest).contains(&window),
            "--idle-window is {window:?}, but must be from {shortest:?} to {longest:?}"
        );
        ensure!(
            outage <= LONGEST_RETENTION,
            "--survive-outage is {outage:?}, but must be at most {LONGEST_RETENTION:?}"
        );
        Ok(Self {
            window,
            retention: outage,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(outage: u64, window: u64) -> Result<PodLifetime> {
        PodLifetime::surviving(Duration::from_secs(outage), Duration::from_secs(window))
    }

    #[test]
    fn node_outlives_outage_by_two_thirds_of_a_window() {
        let life = seconds(600, 60).unwrap();
        let left = life.window * 2 / 3 + life.retention;
        assert_eq!(left, Duration::from_secs(640));
    }

    #[test]
    fn out_of_range_durations_are_rejected() {
        let refusal = |outage, window| seconds(outage, window).unwrap_err().to_string();
        assert!(seconds(3600, 3600).is_ok() && seconds(0, 6).is_ok());
        assert!(refusal(600, 5).contains("6s to 3600s"));
        assert!(refusal(600, 3601).contains("6s to 3600s"));
        assert!(refusal(3601, 60).contains("at most 3600s"));
        let odd = PodLifetime::surviving(Duration::from_millis(1500), Duration::from_secs(60));
        assert!(odd.unwrap_err().to_string().contains("whole seconds"));
    }
}
