//! Starts and stops a cache on one machine.
//!
//! The activator starts first, without any node. The proxies start next and wake the nodes that
//! they need. The greeting is printed once they are ready.
//!
//! On shutdown, the proxies stop first, so that requests in flight can still reach their nodes.
//! The nodes get only a short grace period, because no node remains to take their chunks. A second
//! signal skips both waits.
//!
//! With `--hibernate-after`, the proxies stop while the cache is idle (`hibernation`,
//! `held_ports`). A proxy can restart despite an invalid file (`last_good`), but not after another
//! cache has started on the same store (`store_claim`). It must not be its own origin (`loops`).

mod access;
mod class;
mod greeting;
mod held_ports;
mod hibernation;
mod home;
mod kept;
mod last_good;
mod loops;
mod own_address;
mod plan;
mod proxy;
mod replicas;
mod shutdown;
mod store_claim;
mod test_options;
mod unused;
mod warnings;

pub use access::AccessFiles;
pub use class::{ClassPlan, Disks};
pub use greeting::HOW_TO_STOP;
pub use home::expand_home;
pub use own_address::announced_ip;
pub use plan::{Plan, http_ports, random_secret};
pub use test_options::TestOptions;
pub use warnings::warnings;

use std::{
    io::ErrorKind,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use futures_util::future::{join_all, try_join_all};
use tokio::{net::TcpListener, sync::oneshot};
use tracing::warn;

use infinicache_daemon::signals::StopSignals;

use crate::{activator, exit::ExitReason};
use held_ports::{Doorman, HeldPorts};
use hibernation::Hibernation;
use last_good::LastGoodFiles;
use proxy::ProxyProcess;
use replicas::Replicas;
use store_claim::StoreClaim;

/// The timeout for a proxy to become ready. It has to wake nodes, possibly on a busy machine.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs a cache until SIGINT or SIGTERM, and calls `on_stop` when it begins to stop.
///
/// # Errors
///
/// If the cache cannot be started, or another cache starts on the same store. No process is left
/// running in either case.
pub async fn run(plan: Plan, on_stop: &dyn Fn()) -> Result<()> {
    let mut signals = StopSignals::catch()?;
    if !plan.tls.tls_only || plan.proxies > 1 || plan.gateway.is_enabled() {
        ensure_free(plan.redis, "--port").await?;
    }
    ensure_free(plan.admin, "--admin-port").await?;
    if let Some(address) = plan.tls_address() {
        ensure_free(address, "--tls-port").await?;
    }
    let http = plan.http_addresses();
    for (address, flag) in http.into_iter().zip(["--s3-port", "--mirror-port"]) {
        if let Some(address) = address {
            ensure_free(address, flag).await?;
        }
    }
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
        .await
        .context("cannot listen for wakes")?;
    let address = listener.local_addr()?;

    let tls = plan.tls_address();
    let replicas = Replicas::plan(plan.proxies, plan.redis, tls, plan.admin, http).await?;
    kept::check(&plan)?;
    loops::check(&plan, &replicas.all).await?;
    let claim = StoreClaim::new(plan.tiers.store.as_deref())?;
    let last_good = LastGoodFiles::start(&plan)?;
    let doorman = Doorman::new(last_good.as_ref().map(LastGoodFiles::requires_password));
    let common_ports = Arc::new(doorman.bind(&plan.common_ports())?);
    let mut proxies = Vec::new();
    for replica in &replicas.all {
        let mut launcher = plan.proxy(address, replica)?;
        for (name, value) in replicas.variables(replica) {
            launcher = launcher.env(name, value);
        }
        if let Some(last_good) = &last_good {
            launcher = launcher.env("INFINICACHE_LAST_GOOD_DIR", last_good.directory().display());
        }
        let own_ports = doorman.bind(&plan.own_ports(replica))?;
        let ports = HeldPorts::new(own_ports, common_ports.clone());
        proxies.push(ProxyProcess::new(launcher, replica.clone(), ports));
    }
    let hibernation = |after| Hibernation::new(after, &replicas.all, address, doorman);
    let hibernation = plan.hibernate_after.map(hibernation);
    let (stop_activator, stopped) = oneshot::channel::<()>();
    let activator = tokio::spawn(activator::serve(
        listener,
        plan.activator()?,
        proxy::pages(&proxies),
        async move {
            let _ = stopped.await;
        },
    ));

    let serving = async {
        try_join_all(proxies.iter_mut().map(|it| it.start(READY_TIMEOUT))).await?;
        greeting::print(&plan, &replicas.all, address)?;
        if let Some(hibernation) = &hibernation {
            return hibernation.run(&mut proxies, &claim).await;
        }
        try_join_all(proxies.iter_mut().map(|it| it.keep_running(&claim))).await?;
        Ok(())
    };
    let claiming = async {
        // Wait before claiming: a cache with an invalid configuration must not stop a running one.
        proxy::until_ok(own_address::reachable(plan.admin), "/healthz").await;
        claim.hold().await
    };
    let served = tokio::select! {
        served = serving => served,
        Err(taken) = claiming => Err(taken.into()),
        () = signals.next() => Ok(()),
    };
    on_stop();
    if let Err(error) = &served
        && let Some(ExitReason::StoreTaken(_)) = error.downcast_ref()
    {
        // Skip the graceful shutdown: the store belongs to the other cache now.
        join_all(proxies.iter_mut().map(|it| it.stop(Duration::ZERO))).await;
    }

    let stopped = shutdown::stop_cache(&mut proxies, &plan.tiers, &mut signals).await;
    let served = served.and_then(|()| {
        ensure!(
            !stopped.may_be_unflushed,
            "the final flush did not finish: the origin may lack acknowledged writes"
        );
        Ok(())
    });
    if stopped.is_interrupted {
        warn!("received a second signal; stopping immediately");
        return served;
    }
    let stop = async {
        drop(stop_activator);
        activator.await?.context("the activator failed")
    };
    tokio::select! {
        stopped = stop => stopped?,
        // Returning exits this process, and the children die with it.
        () = signals.next() => warn!("received a second signal; stopping immediately"),
    }
    served
}

/// Fails early if `address` is in use, with an error that names `flag`.
///
/// Without this check, another cache on that address would be mistaken for this one.
async fn ensure_free(address: SocketAddr, flag: &str) -> Result<()> {
    let Err(error) = TcpListener::bind(address).await else {
        return Ok(());
    };
    let flag = match error.kind() {
        ErrorKind::AddrNotAvailable => "--bind",
        _ => flag,
    };
    Err(error).with_context(|| format!("cannot listen on {address}; choose another with {flag}"))
}
