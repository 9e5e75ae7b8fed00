//! A cache on one machine: the order in which everything starts and stops.
//!
//! Start: the activator, which starts no node by itself; the proxy, which wakes
//! the nodes that it wants; the greeting, once the proxy says it is ready.
//!
//! Stop: the proxy first, so that the requests in flight still find their
//! nodes; then the nodes, which have no node left to hand their chunks to and
//! get only a moment. A second signal skips both.
//!
//! With `--hibernate-after`, the proxies end while the cache is idle.

mod access;
mod class;
mod greeting;
mod hibernation;
mod plan;
mod proxy;
mod replicas;
mod shutdown;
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
use futures_util::future::try_join_all;
use tokio::{net::TcpListener, sync::oneshot};
use tracing::{info, warn};

use infinicache_daemon::signals::StopSignals;

use crate::activator;
use hibernation::Hibernation;
use proxy::ProxyProcess;
use replicas::Replicas;

/// How long the proxy may take to be ready: it wakes nodes, on a machine that may be busy.
const READY: Duration = Duration::from_secs(30);

/// Runs a cache until a signal asks to stop.
///
/// # Errors
///
/// If it cannot be started. Nothing is left behind then.
pub async fn run(plan: Plan) -> Result<()> {
    let mut signals = StopSignals::catch()?;
    ensure_free(plan.redis, "--port").await?;
    ensure_free(plan.admin, "--admin-port").await?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
        .await
        .context("cannot listen for wakes")?;
    let address = listener.local_addr()?;

    let replicas = Replicas::plan(plan.proxies, plan.redis, plan.admin).await?;
    let mut proxies = Vec::new();
    let hibernation = plan.hibernate_after;
    let hibernation = hibernation.map(|after| Hibernation::new(after, &replicas.all, address));
    let hibernation = hibernation.transpose()?;
    let mut listeners = hibernation.iter().flat_map(Hibernation::listeners);
    for replica in &replicas.all {
        let mut launcher = plan.proxy(address, replica)?;
        if let Some(listener) = listeners.next() {
            launcher = launcher.env("INFINICACHE_LISTEN_INHERITED", true);
            launcher.listener = Some(listener.clone());
        }
        for (name, value) in replicas.variables(replica) {
            launcher = launcher.env(name, value);
        }
        proxies.push(ProxyProcess::new(launcher, replica.clone()));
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

    let served = tokio::select! {
        served = serve(&plan, &mut proxies, address, hibernation.as_ref()) => served,
        () = signals.next() => Ok(()),
    };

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

/// Starts the proxies and keeps them running while the cache is used; returns only if that is impossible.
async fn serve(
    plan: &Plan,
    proxies: &mut [ProxyProcess],
    activator: SocketAddr,
    hibernation: Option<&Hibernation>,
) -> Result<()> {
    try_join_all(proxies.iter_mut().map(|it| it.start(READY))).await?;
    let redis: Vec<SocketAddr> = proxies.iter().map(ProxyProcess::redis).collect();
    greeting::print(plan, &redis, activator)?;
    let Some(hibernation) = hibernation else {
        try_join_all(proxies.iter_mut().map(ProxyProcess::keep_running)).await?;
        return Ok(());
    };
    loop {
        hibernation.is_awake();
        tokio::select! {
            biased;
            kept = try_join_all(proxies.iter_mut().map(ProxyProcess::keep_running)) => {
                kept?;
            }
            () = hibernation.idle() => {}
        }
        info!("the cache is idle: its proxies end until the next command");
        hibernation.falls_asleep();
        shutdown::stop_proxies(proxies).await;
        // Unless something was stored in the last moment: then the next ones have to ask for it.
        if hibernation.are_nodes_asleep().await {
            proxies.iter_mut().for_each(ProxyProcess::forget);
        }
        hibernation.sleep().await?;
        // The file may have been emptied meanwhile, and new proxies would start without users.
        plan.access.check()?;
        try_join_all(proxies.iter_mut().map(|it| it.start(READY))).await?;
    }
}
