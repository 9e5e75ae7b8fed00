//! The proxy process: started, waited for, and started again when it dies.

use std::{
    future::pending,
    net::SocketAddr,
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Context, Result, bail};
use axum::{Json, Router, routing};
use hyper::StatusCode;
use infinicache_host::backoff::Backoff;
use serde_json::{Value, json};
use tokio::{
    process::Child,
    time::{self, Instant},
};
use tracing::{error, warn};

use super::{held_ports::HeldPorts, plan::reachable, replicas::Replica, store_claim::StoreClaim};
use crate::{
    http,
    launcher::{self, Launcher},
};

/// The pauses before restarts.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// A proxy that ran so long has not failed at its start: the pauses begin anew.
const SETTLED: Duration = Duration::from_secs(30);

/// How often a proxy is asked whether it is ready.
const ASKING: Duration = Duration::from_millis(20);

/// How long one such question may take.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// A proxy process of this machine.
pub(super) struct ProxyProcess {
    launcher: Launcher,
    replica: Replica,
    /// Its client ports, if the cache can hibernate. Otherwise the proxy binds them itself.
    ports: Option<HeldPorts>,
    child: Option<Child>,
    /// Whether there has been one.
    started: bool,
    seen: Arc<Seen>,
}

/// What the activator says about it at `GET /proxies`.
#[derive(Default)]
struct Seen {
    /// 0 while there is none.
    pid: AtomicU32,
    restarts: AtomicU64,
}

/// The pages that tell of each proxy its process id, how often it was restarted, and where it is; the
/// first has one of its own.
pub(super) fn pages(proxies: &[ProxyProcess]) -> Router {
    let tell = |it: &ProxyProcess| (it.replica.clone(), it.seen.clone());
    let proxies: Arc<[(Replica, Arc<Seen>)]> = proxies.iter().map(tell).collect();
    let first = proxies[0].clone();
    let all = move || async move {
        Json(
            proxies
                .iter()
                .map(|(replica, seen)| seen.describe(replica))
                .collect::<Vec<_>>(),
        )
    };
    Router::new()
        .route(
            "/proxy",
            routing::get(async move || Json(first.1.describe(&first.0))),
        )
        .route("/proxies", routing::get(all))
}

impl Seen {
    fn describe(&self, replica: &Replica) -> Value {
        let pid = Some(self.pid.load(Relaxed)).filter(|pid| *pid != 0);
        json!({
            "pid": pid,
            "restarts": self.restarts.load(Relaxed),
            "redis": replica.redis,
            "tls": replica.tls,
            "admin": replica.admin,
        })
    }
}

impl ProxyProcess {
    pub(super) fn new(launcher: Launcher, replica: Replica, ports: Option<HeldPorts>) -> Self {
        Self {
            launcher,
            replica,
            ports,
            child: None,
            started: false,
            seen: Arc::default(),
        }
    }

    /// Starts it, and waits until it says that it is ready.
    ///
    /// # Errors
    ///
    /// If it ends before, or is not ready in time.
    pub(super) async fn start(&mut self, deadline: Duration) -> Result<()> {
        let admin = reachable(self.replica.admin);
        let child = self.spawn()?;
        tokio::select! {
            // Someone else may answer at that address: then ours ends, and that counts.
            biased;
            status = child.wait() => {
                let status = status.context("cannot wait for the proxy")?;
                bail!("the proxy ended before it was ready: {status}; what it said is above");
            }
            () = until_ok(admin, "/readyz") => {}
            () = time::sleep(deadline) => {
                bail!("the proxy was not ready within {deadline:?}, asked at http://{admin}/readyz");
            }
        }
        if let Some(ports) = &mut self.ports {
            ports.hand_to_proxy().await;
        }
        Ok(())
    }

    /// Starts it unless it runs, and restarts it whenever it exits.
    ///
    /// # Errors
    ///
    /// If it cannot be waited for, or another cache has claimed the store. It does not return otherwise.
    ///
    /// # Cancellation
    ///
    /// The proxy runs on.
    pub(super) async fn keep_running(&mut self, claim: &StoreClaim) -> Result<()> {
        let mut failures = 0u32;
        loop {
            let since = Instant::now();
            if self.child.is_none() {
                // A new proxy would take the store back from the other cache.
                claim.check().await?;
                if let Err(error) = self.spawn() {
                    warn!(%error, "the proxy cannot be started");
                }
            }
            self.until_exited().await?;
            if since.elapsed() >= SETTLED {
                failures = 0;
            }
            // Without randomness there is no jitter, and that is all.
            let random = getrandom::u32().unwrap_or(u32::MAX);
            time::sleep(BACKOFF.jittered(failures, random)).await;
            failures = failures.saturating_add(1);
        }
    }

    /// Waits for the process to exit. It gets the held ports from when it is ready until then.
    async fn until_exited(&mut self) -> Result<()> {
        let Some(child) = &mut self.child else {
            return Ok(());
        };
        let handing_over = async {
            if let Some(ports) = self.ports.as_mut().filter(|it| it.served_since().is_none()) {
                until_ok(reachable(self.replica.admin), "/readyz").await;
                ports.hand_to_proxy().await;
            }
            pending().await
        };
        let status = tokio::select! {
            biased;
            status = child.wait() => status.context("cannot wait for the proxy")?,
            never = handing_over => never,
        };
        self.child = None;
        self.seen.pid.store(0, Relaxed);
        let restarts = self.seen.restarts.fetch_add(1, Relaxed) + 1;
        error!(%status, restarts, "the proxy ended and is restarted");
        self.stop_accepting().await;
        Ok(())
    }

    /// Gives the held ports to the doorman, until [`Self::keep_running`] is called. Returns whether
    /// the proxy is known to accept no more connections.
    pub(super) async fn stop_accepting(&mut self) -> bool {
        match &mut self.ports {
            Some(ports) => ports.hand_to_doorman().await,
            None => false,
        }
    }

    /// Returns whether it got its held ports less than `time` ago.
    pub(super) fn has_served_less_than(&self, time: Duration) -> bool {
        let since = self.ports.as_ref().and_then(HeldPorts::served_since);
        since.is_some_and(|since| since.elapsed() < time)
    }

    /// Asks it to go, and after `grace` makes it.
    pub(super) async fn stop(&mut self, grace: Duration) {
        if let Some(mut child) = self.child.take()
            && let Err(error) = launcher::stop(&mut child, grace).await
        {
            warn!(%error, "the proxy cannot be waited for");
        }
        self.seen.pid.store(0, Relaxed);
    }

    /// Returns where its admin port is reached.
    pub(super) fn admin(&self) -> SocketAddr {
        reachable(self.replica.admin)
    }

    /// Returns its process, if one was started and not stopped.
    pub(super) fn child(&mut self) -> Option<&mut Child> {
        self.child.as_mut()
    }

    /// No node holds anything: the next proxy need not ask for it.
    pub(super) fn forget(&mut self) {
        self.started = false;
    }

    fn spawn(&mut self) -> Result<&mut Child> {
        // A caller that waits for its end knows that it has ended; before the first there was none.
        let predecessor = if self.started { "dead" } else { "none" };
        self.started = true;
        let mut launcher = self
            .launcher
            .clone()
            .env("INFINICACHE_PREDECESSOR", predecessor);
        let mut stdin = Stdio::null();
        if let Some(ports) = &mut self.ports {
            launcher = launcher.env("INFINICACHE_LISTEN_SHARED", true);
            stdin = ports.share().context("cannot share the ports")?.into();
        }
        let child = launcher
            .spawn_with(stdin)
            .with_context(|| format!("cannot start {}", self.launcher.program.display()))?;
        self.seen.pid.store(child.id().unwrap_or(0), Relaxed);
        Ok(self.child.insert(child))
    }
}

/// Waits until a page of the admin port answers with 200.
pub(super) async fn until_ok(admin: SocketAddr, path: &str) {
    while !matches!(
        http::get(admin, path, PROBE_TIMEOUT).await,
        Ok((StatusCode::OK, _))
    ) {
        time::sleep(ASKING).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEADLINE: Duration = Duration::from_secs(30);

    /// A proxy that is a line of shell script.
    fn proxy(script: &str) -> ProxyProcess {
        let launcher = Launcher {
            program: "/bin/sh".into(),
            args: vec!["-c".into(), script.into()],
            env: Vec::new(),
            without: Vec::new(),
        };
        // No server answers there.
        let [redis, admin, peer, nodes] = ["127.0.0.1:1"; 4].map(|it| it.parse().unwrap());
        let replica = Replica {
            redis,
            tls: None,
            admin,
            peer,
            nodes,
        };
        ProxyProcess::new(launcher, replica, None)
    }

    async fn start_error(script: &str, deadline: Duration) -> String {
        let mut proxy = proxy(script);
        let started = proxy.start(deadline).await;
        proxy.stop(Duration::ZERO).await;
        started.unwrap_err().to_string()
    }

    #[tokio::test]
    async fn the_error_has_the_status_of_a_proxy_that_ends_before_it_is_ready() {
        let error = start_error("exit 3", DEADLINE).await;
        assert!(error.contains("exit status: 3"), "{error}");
    }

    #[tokio::test]
    async fn the_error_has_the_address_of_a_proxy_that_is_not_ready_in_time() {
        let error = start_error("exec sleep 3600", Duration::from_millis(50)).await;
        assert!(error.contains("http://127.0.0.1:1/readyz"), "{error}");
    }

    #[tokio::test]
    async fn a_proxy_that_ends_is_started_again_and_again() {
        let mut proxy = proxy("exit 3");
        let (seen, claim) = (Arc::clone(&proxy.seen), StoreClaim::default());
        let twice = async {
            while seen.restarts.load(Relaxed) < 2 {
                time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::select! {
            ended = proxy.keep_running(&claim) => panic!("{ended:?}"),
            done = time::timeout(DEADLINE, twice) => done.unwrap(),
        }
    }

    #[tokio::test]
    async fn a_proxy_that_does_not_go_is_made_to() {
        let mut proxy = proxy("trap '' TERM; exec sleep 3600");
        proxy.spawn().unwrap();
        proxy.stop(Duration::from_millis(50)).await;
        assert!(proxy.child.is_none());
    }
}
