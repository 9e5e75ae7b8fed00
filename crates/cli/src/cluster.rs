//! A cache on one machine: the order in which everything starts and stops.
//!
//! Start: the activator, which starts no node by itself; the proxy, which wakes
//! the nodes that it wants; the greeting, once the proxy says it is ready.
//!
//! Stop: the proxy first, so that the requests in flight still find their
//! nodes; then the nodes, which have no node left to hand their chunks to and
//! get only a moment. A second signal skips both.
//!
//! With `--hibernate-after`, the proxies end while the cache is idle (`hibernation`, `held_ports`).
//! A proxy can restart despite a broken file (`last_good`), but not once another cache uses the same
//! store (`store_claim`).

mod access;
mod class;
mod greeting;
mod held_ports;
mod hibernation;
mod last_good;
mod plan;
mod proxy;
mod replicas;
mod shutdown;
mod store_claim;
mod test_options;

pub use access::AccessFiles;
pub use class::ClassPlan;
pub use plan::{Plan, random_secret};
pub use test_options::TestOptions;

use std::{
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use anyhow::{Context, Result};
use futures_util::future::{join_all, try_join_all};
use tokio::{net::TcpListener, sync::oneshot};
use tracing::warn;

use infinicache_daemon::signals::StopSignals;

use crate::{activator, exit::Ending};
use hibernation::Hibernation;
use last_good::LastGoodFiles;
use proxy::ProxyProcess;
use replicas::Replicas;
use store_claim::StoreClaim;

/// How long the proxy may take to be ready: it wakes nodes, on a machine that may be busy.
const READY: Duration = Duration::from_secs(30);

/// Runs a cache until a signal asks to stop.
///
/// # Errors
///
/// If it cannot be started, or another cache starts on the same store. Nothing is left behind then.
pub async fn run(plan: Plan) -> Result<()> {
    let mut signals = StopSignals::catch()?;
    if !plan.tls.tls_only || plan.proxies > 1 {
        ensure_free(plan.redis, "--port").await?;
    }
    ensure_free(plan.admin, "--admin-port").await?;
    if let Some(address) = plan.tls_address() {
        ensure_free(address, "--tls-port").await?;
    }
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
        .await
        .context("cannot listen for wakes")?;
    let address = listener.local_addr()?;

    let claim = StoreClaim::new(plan.tiers.store.as_deref())?;
    let last_good = LastGoodFiles::start(&plan)?;
    let replicas = Replicas::plan(plan.proxies, plan.redis, plan.tls_address(), plan.admin).await?;
    let hibernation = plan.hibernate_after.map(|after| {
        let requires_password = last_good.as_ref().map(LastGoodFiles::requires_password);
        Hibernation::new(after, &replicas.all, address, requires_password)
    });
    let mut proxies = Vec::new();
    for replica in &replicas.all {
        let mut launcher = plan.proxy(address, replica)?;
        for (name, value) in replicas.variables(replica) {
            launcher = launcher.env(name, value);
        }
        if let Some(last_good) = &last_good {
            launcher = launcher.env("INFINICACHE_LAST_GOOD_DIR", last_good.directory().display());
        }
        let hold = |it: &Hibernation| it.hold_ports(replica, plan.tls.tls_only);
        let ports = hibernation.as_ref().map(hold).transpose()?;
        proxies.push(ProxyProcess::new(launcher, replica.clone(), ports));
    }
    let (stop_front, stopped) = oneshot::channel::<()>();
    let activator = tokio::spawn(activator::serve(
        listener,
        plan.activator()?,
        proxy::pages(&proxies),
        async move {
            let _ = stopped.await;
        },
    ));

    let serving = async {
        try_join_all(proxies.iter_mut().map(|it| it.start(READY))).await?;
        greeting::print(&plan, &replicas.all, address)?;
        if let Some(hibernation) = &hibernation {
            return hibernation.run(&mut proxies, &claim).await;
        }
        try_join_all(proxies.iter_mut().map(|it| it.keep_running(&claim))).await?;
        Ok(())
    };
    let claiming = async {
        // A cache whose proxies reject their configuration must not end the one that is running.
        proxy::until_ok(plan::reachable(plan.admin), "/healthz").await;
        claim.hold().await
    };
    let served = tokio::select! {
        served = serving => served,
        Err(taken) = claiming => Err(taken.into()),
        () = signals.next() => Ok(()),
    };
    if let Err(error) = &served
        && let Some(Ending::StoreTaken(_)) = error.downcast_ref()
    {
        // No orderly stop: nothing may be written to the store any more.
        join_all(proxies.iter_mut().map(|it| it.stop(Duration::ZERO))).await;
    }

    if !shutdown::stop_cache(&mut proxies, &plan.tiers, &mut signals).await {
        warn!("stopping at once");
        return served;
    }
    let stop = async {
        drop(stop_front);
        activator.await?.context("the activator failed")
    };
    tokio::select! {
        stopped = stop => stopped?,
        // Returning ends this process, and the leash the others.
        () = signals.next() => warn!("stopping at once"),
    }
    served
}

/// Tells early, and by the name of its flag, that an address is taken.
///
/// Otherwise another cache that answers there would be mistaken for ours.
async fn ensure_free(address: SocketAddr, flag: &str) -> Result<()> {
    TcpListener::bind(address)
        .await
        .map(drop)
        .with_context(|| format!("cannot listen on {address}, choose another with {flag}"))
}
