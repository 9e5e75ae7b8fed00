//! Decides when a node may exit after SIGTERM.
//!
//! Waiting is worthwhile as long as a proxy can evacuate the node's chunks and remove it from the
//! view, or may reconnect soon. If no proxy comes back, waiting would only block a host drain or
//! the deletion of the whole cache.

use std::time::Duration;

use infinicache_host::watch;
use tokio::time::{sleep, timeout};

/// How long a draining node waits for a proxy to reconnect. Longer than a proxy takes to restart on
/// another host.
const PROXY_ABSENCE: Duration = Duration::from_secs(60);

/// Limits on how long a draining node waits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DrainTimeouts {
    /// Maximum continuous time without a link to a proxy.
    without_proxy: Duration,
    /// Maximum total time.
    total: Duration,
}

impl DrainTimeouts {
    /// Creates timeouts that allow `total` overall, and one minute at a time without a proxy.
    pub(crate) fn new(total: Duration) -> Self {
        Self {
            without_proxy: PROXY_ABSENCE,
            total,
        }
    }
}

/// The reason why a drain ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Drained {
    /// The node has no chunks left, and its vote is not needed.
    Emptied,
    /// No proxy was connected for too long.
    NoProxy,
    /// The drain timeout expired.
    TimedOut,
}

/// Waits until the node may exit: `until_unneeded` completes or one of the `timeouts` expires.
pub(crate) async fn drained(
    until_unneeded: impl Future<Output = ()>,
    linked: watch::Receiver<bool>,
    timeouts: DrainTimeouts,
) -> Drained {
    let drained = async {
        tokio::select! {
            biased;
            () = until_unneeded => Drained::Emptied,
            () = proxy_absent_for(linked, timeouts.without_proxy) => Drained::NoProxy,
        }
    };
    let drained = timeout(timeouts.total, drained).await;
    drained.unwrap_or(Drained::TimedOut)
}

/// Waits until there has been no link to a proxy for `duration`.
async fn proxy_absent_for(mut linked: watch::Receiver<bool>, duration: Duration) {
    loop {
        // An error means that the supervisor has exited, so there is no link either.
        let _ = linked.wait_for(|linked| !*linked).await;
        tokio::select! {
            biased;
            Ok(_) = linked.wait_for(|linked| *linked) => {}
            () = sleep(duration) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        future::{pending, ready},
        pin::pin,
    };

    use super::*;

    const LONG: Duration = Duration::from_secs(3600);
    const SHORT: Duration = Duration::from_millis(1);

    fn timeouts(without_proxy: Duration, total: Duration) -> DrainTimeouts {
        DrainTimeouts {
            without_proxy,
            total,
        }
    }

    #[tokio::test]
    async fn empty_node_exits_immediately() {
        let (_sender, linked) = watch::channel(false);
        let gone = drained(ready(()), linked, timeouts(LONG, LONG)).await;
        assert_eq!(gone, Drained::Emptied);
    }

    #[tokio::test]
    async fn linked_node_waits_until_the_timeout() {
        let (_sender, linked) = watch::channel(true);
        let gone = drained(pending(), linked, timeouts(Duration::ZERO, SHORT)).await;
        assert_eq!(gone, Drained::TimedOut);
    }

    #[tokio::test]
    async fn node_exits_if_no_proxy_reconnects() {
        let (_sender, linked) = watch::channel(false);
        let gone = drained(pending(), linked, timeouts(SHORT, LONG)).await;
        assert_eq!(gone, Drained::NoProxy);
    }

    #[tokio::test]
    async fn reconnect_resets_the_proxy_timeout() {
        let (supervisor, linked) = watch::channel(true);
        let mut going = pin!(drained(pending(), linked, timeouts(SHORT, LONG)));
        for _ in 0..3 {
            // The future is polled only after the link is back.
            supervisor.send_replace(false);
            supervisor.send_replace(true);
            assert!(timeout(SHORT * 20, &mut going).await.is_err());
        }
        supervisor.send_replace(false);
        assert_eq!(going.await, Drained::NoProxy);
    }
}
