//! Flags for the lifetime of node sessions, which can be tuned to the platform's billing.

use std::time::Duration;

use anyhow::Context;
use clap::Args;
use infinicache_daemon::parse_duration;
use infinicache_wire::wake::Lifetimes;

/// Options for the sessions that wake requests start.
#[derive(Args, Clone, Debug)]
pub struct SessionOptions {
    /// Make nodes hold the response to a wake request open until their session ends
    ///
    /// Use this on platforms that bill for a process, or keep it running, only during a request.
    #[arg(long, env = "INFINICACHE_HOLD_WAKES")]
    pub hold_wakes: bool,

    /// The platform's billing granularity. Sessions end shortly before a cycle does; 0 if there is
    /// no billing cycle
    #[arg(long, env = "INFINICACHE_BILLING_CYCLE", default_value = "0s", value_parser = parse_duration, value_name = "DURATION")]
    pub billing_cycle: Duration,

    /// How long a session is extended by each request that the node serves
    #[arg(long, env = "INFINICACHE_SESSION_EXTENSION", default_value = "0s", value_parser = parse_duration, value_name = "DURATION")]
    pub session_extension: Duration,

    /// How long before the end of a billing cycle a session ends
    #[arg(long, env = "INFINICACHE_SESSION_GUARD", default_value = "0s", value_parser = parse_duration, value_name = "DURATION")]
    pub session_guard: Duration,

    /// Maximum session length. Must be less than the platform's request timeout (Knative's
    /// timeoutSeconds, 300 s)
    #[arg(long, env = "INFINICACHE_SESSION_MAXIMUM", default_value = "270s", value_parser = parse_duration, value_name = "DURATION")]
    pub session_maximum: Duration,
}

impl SessionOptions {
    /// Returns the session lifetimes to send in wake requests.
    ///
    /// # Errors
    ///
    /// Fails if a duration is out of range, or inconsistent with another.
    pub(crate) fn lifetimes(&self) -> anyhow::Result<Lifetimes> {
        let millis = |duration: Duration| u32::try_from(duration.as_millis()).unwrap_or(u32::MAX);
        let lifetimes = Lifetimes {
            held: self.hold_wakes,
            cycle_ms: millis(self.billing_cycle),
            extension_ms: millis(self.session_extension),
            guard_ms: millis(self.session_guard),
            maximum_ms: millis(self.session_maximum),
        };
        lifetimes
            .check()
            .with_context(|| format!("invalid session options: {self:?}"))?;
        Ok(lifetimes)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        sessions: SessionOptions,
    }

    fn lifetimes(flags: &[&str]) -> anyhow::Result<Lifetimes> {
        let flags = Flags::parse_from(std::iter::once(&"proxy").chain(flags));
        flags.sessions.lifetimes()
    }

    #[test]
    fn defaults_limit_only_the_maximum() {
        assert_eq!(lifetimes(&[]).unwrap(), Lifetimes::default());
    }

    #[test]
    fn flags_set_the_lifetimes() {
        let flags = [
            "--hold-wakes",
            "--billing-cycle=1m",
            "--session-extension=5s",
            "--session-guard=1500ms",
            "--session-maximum=280s",
        ];
        let expected = Lifetimes {
            held: true,
            cycle_ms: 60_000,
            extension_ms: 5_000,
            guard_ms: 1_500,
            maximum_ms: 280_000,
        };
        assert_eq!(lifetimes(&flags).unwrap(), expected);
    }

    #[test]
    fn invalid_lifetimes_are_rejected() {
        for flag in [
            "--session-maximum=0s",
            "--session-maximum=2h",
            "--session-guard=1s",
            "--billing-cycle=10m",
            "--session-extension=10m",
        ] {
            assert!(lifetimes(&[flag]).is_err(), "{flag}");
        }
    }
}
