//! Stops the proxies of a local cache.

use std::{net::SocketAddr, time::Duration};

use futures_util::future::join_all;
use infinicache_daemon::signals::StopSignals;
use infinicache_proxy::config::TierOptions;
use infinicache_wire::cache_report::{CacheReport, ClosedReason};
use rustix::process::Signal;
use tokio::time;
use tracing::warn;

use super::proxy::ProxyProcess;
use crate::{http, launcher};

/// How long a proxy may take to finish its requests.
const PROXY_GRACE: Duration = Duration::from_secs(5);

/// How long an interrupted proxy may take to report what is not backed up.
const REPORT_GRACE: Duration = Duration::from_secs(2);

/// How long to wait for a failover that is in progress.
const FAILOVER: Duration = Duration::from_secs(10);

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// How the proxies of a cache have stopped.
pub(super) struct Stopped {
    /// True if a second signal cut it short.
    pub(super) is_interrupted: bool,
    /// True if there is a write-back bucket, and no proxy has confirmed its flush.
    pub(super) may_be_unflushed: bool,
}

/// Stops all proxies concurrently, so that none takes over from another.
pub(super) async fn stop_proxies(proxies: &mut [ProxyProcess]) {
    join_all(proxies.iter_mut().map(|it| it.stop(PROXY_GRACE))).await;
}

/// Stops the proxies permanently, after the leader's final backup and flush, if any. The proxy
/// logs its progress and what remains. One of the `signals` interrupts this.
pub(super) async fn stop_cache(
    proxies: &mut [ProxyProcess],
    tiers: &TierOptions,
    signals: &mut StopSignals,
) -> Stopped {
    let backup = tiers.store.as_ref().map(|_| tiers.final_backup_timeout);
    let flush = (!tiers.write_back.is_empty()).then_some(tiers.final_flush_timeout);
    let timeout = backup.max(flush);
    let mut is_clean = true;
    let stopping = async {
        if let Some(timeout) = timeout {
            is_clean = back_up(proxies, timeout, flush).await;
        }
        stop_proxies(proxies).await;
    };
    let is_interrupted = tokio::select! {
        () = stopping => false,
        () = signals.next() => true,
    };
    if is_interrupted && timeout.is_some() {
        is_clean &= !join_all(proxies.iter_mut().map(interrupt))
            .await
            .contains(&false);
    }
    Stopped {
        is_interrupted,
        may_be_unflushed: flush.is_some() && !is_clean,
    }
}

/// Stops the followers and then the leader, which makes a final backup only if it is the last proxy.
/// `flush_timeout` is set if there is a write-back bucket. Returns `false` if the leader has failed.
async fn back_up(
    proxies: &mut [ProxyProcess],
    timeout: Duration,
    flush_timeout: Option<Duration>,
) -> bool {
    if proxies.iter_mut().all(|it| it.child().is_none()) {
        return true;
    }
    let mut found = time::timeout(FAILOVER, find_leader(proxies)).await;
    // Only a leader knows whether there are unflushed writes. A new one may be waiting for the backing store.
    if found.is_err()
        && let Some(flush_timeout) = flush_timeout
    {
        warn_awaited_leader(flush_timeout);
        found = time::timeout(flush_timeout, find_leader(proxies)).await;
    }
    let Ok(leader) = found else {
        warn_unknown_loss();
        return false;
    };
    let followers = proxies
        .iter_mut()
        .enumerate()
        .filter(|(at, _)| *at != leader);
    join_all(followers.map(|(_, it)| it.stop(PROXY_GRACE))).await;

    let leader = &mut proxies[leader];
    let admin = leader.admin();
    let Some(child) = leader.child() else {
        return false;
    };
    launcher::send(child, Signal::TERM);
    let giving_up = async {
        until_unresponsive(admin).await;
        // It may only be starved of CPU time, and killing it would lose acknowledged writes.
        if let Some(flush_timeout) = flush_timeout {
            warn_awaited_leader(flush_timeout);
            time::sleep(flush_timeout).await;
        }
    };
    tokio::select! {
        biased;
        status = child.wait() => {
            let is_success = status.is_ok_and(|it| it.success());
            if !is_success {
                warn_unknown_loss();
            }
            return is_success;
        }
        () = time::sleep(timeout.saturating_add(PROXY_GRACE)) => {}
        () = giving_up => {}
    }
    interrupt(leader).await
}

/// Returns the index of the only proxy, or waits until one of several leads.
async fn find_leader(proxies: &[ProxyProcess]) -> usize {
    if proxies.len() == 1 {
        return 0;
    }
    let leads = async |proxy: &ProxyProcess| {
        let (_, page) = http::get(proxy.admin(), "/report", PROBE_TIMEOUT)
            .await
            .ok()?;
        let report: CacheReport = serde_json::from_slice(&page).ok()?;
        matches!(report.closed, None | Some(ClosedReason::NoNode)).then_some(())
    };
    loop {
        let answers = join_all(proxies.iter().map(leads)).await;
        if let Some(leader) = answers.iter().position(Option::is_some) {
            return leader;
        }
        time::sleep(PROBE_INTERVAL).await;
    }
}

/// Completes when a proxy has not responded to its health check for a full grace period.
async fn until_unresponsive(admin: SocketAddr) {
    let answer = async || {
        while http::get(admin, "/healthz", PROXY_GRACE).await.is_err() {
            time::sleep(PROBE_INTERVAL).await;
        }
    };
    while time::timeout(PROXY_GRACE, answer()).await.is_ok() {
        time::sleep(PROBE_TIMEOUT).await;
    }
}

/// Makes a proxy report what is not backed up and exit, or kills it. Returns `false` if it has failed.
async fn interrupt(proxy: &mut ProxyProcess) -> bool {
    let Some(child) = proxy.child() else {
        return true;
    };
    // A proxy treats SIGINT as an interruption only after another signal.
    launcher::send(child, Signal::TERM);
    launcher::send(child, Signal::INT);
    let exited = time::timeout(REPORT_GRACE, child.wait()).await;
    if exited.is_err() {
        warn_unknown_loss();
    }
    proxy.stop(Duration::ZERO).await;
    matches!(exited, Ok(Ok(status)) if status.success())
}

fn warn_awaited_leader(flush_timeout: Duration) {
    warn!(
        event = "final_flush_awaits_leader",
        seconds = flush_timeout.as_secs(),
        "waiting for a leader to flush the write-back buckets; interrupt again to give up their writes"
    );
}

fn warn_unknown_loss() {
    warn!(
        event = "final_backup_skipped",
        "the leader did not stop cleanly; any values that were not backed up or flushed are lost"
    );
}
