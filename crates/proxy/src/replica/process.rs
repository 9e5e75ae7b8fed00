//! A replica's main loop: follows the leader, and tries to take over when there is none.

use std::{future, mem, sync::Arc, time::Duration};

use anyhow::Context;
use futures_util::{
    FutureExt,
    future::{BoxFuture, select},
};
use infinicache_daemon::files;
use infinicache_front::{FrontOptions, LeadingProxy};
use infinicache_host::{clock, random, task};
use infinicache_platform::witness::Witness;
use infinicache_pool::StepDown;
use infinicache_socket::{Keepalive, Listener};
use infinicache_wire::RunId;
use tokio::time;
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tracing::{info, warn};

use super::{
    admin,
    admin::AdminPages,
    candidacy::{Candidacy, LastLeader},
    election::{Election, Next, Peer},
    listener,
    options::ReplicaOptions,
    rebalance,
    startup::Startup,
    state::{KnownLeader, Replica},
    status::{Leadership, Role},
};
use crate::{Certificate, Ports, connection_limit, gateway::Gateway, process::ProxyGateway};

/// How long the clients of a draining replica may take to finish.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);

/// How often a replica updates the counters in its status.
const COUNTS_INTERVAL: Duration = Duration::from_secs(1);

/// Runs a proxy, alone or with its peers, until `shutdown` completes.
///
/// # Errors
///
/// Fails before starting anything if the configuration is invalid or a port cannot be bound. A
/// proxy without peers also fails if it must step down.
pub fn run(
    mut options: ReplicaOptions,
    shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, anyhow::Result<()>> {
    let shutdown = match options.proxy.resolve() {
        Ok(restart) => select(shutdown, restart).map(drop).boxed(),
        Err(error) => return future::ready(Err(error)).boxed(),
    };
    if options.front_only {
        return serve(options, None, shutdown).boxed();
    }
    if options.peers.is_empty() {
        return crate::run(options.proxy, shutdown);
    }
    async {
        let witness = options.witness().await?;
        run_with_witness(options, witness, shutdown).await
    }
    .boxed()
}

/// Runs a proxy with its peers, using the caller's `witness`.
///
/// # Errors
///
/// Fails if the configuration is invalid or a port cannot be bound.
pub async fn run_with_witness(
    options: ReplicaOptions,
    witness: Arc<dyn Witness>,
    shutdown: BoxFuture<'static, ()>,
) -> anyhow::Result<()> {
    let witness = (!options.front_only).then_some(witness);
    serve(options, witness, shutdown).await
}

/// Runs a replica. Without a `witness`, it only follows.
async fn serve(
    options: ReplicaOptions,
    witness: Option<Arc<dyn Witness>>,
    shutdown: BoxFuture<'static, ()>,
) -> anyhow::Result<()> {
    options.check()?;
    let secret = options.proxy.secret.load()?;
    let mut ports = Ports::bind(&options.proxy, true).await?;
    let http_ports = mem::take(&mut ports.gateway);
    let own_address = ports.redis[0].listener.local_addr()?;
    let admin_port = ports.admin.clone();
    let leader_pages = ports.leader_pages.clone();
    let leader_slot = ports.leader_slot.clone();
    let listeners = ports.redis.iter().filter(|it| !it.is_for_peers);
    let listeners = listeners.cloned().collect();
    let certificate = ports.certificate.clone();
    let replica = Replica::new(options, ports, secret)?;
    let _eligibility = if witness.is_some() {
        Some(prepare_to_lead(&replica).await?)
    } else {
        replica.readiness.record_store_reached();
        None
    };
    let (policies, files) = replica.options.proxy.follow_files(&replica.store_metrics)?;

    let gateway = ProxyGateway {
        config: &replica.options.proxy,
        own_address,
        local: replica.local.clone(),
        leader_pages,
        leader_slot,
        leader: Some(replica.leader_address.subscribe()),
        is_front_only: replica.options.front_only,
        secret: replica.secret.clone(),
        encryption: replica.encryption(),
        hot_cache: Some(replica.hot_cache.clone()),
        policies: policies.clone(),
        failover_wait: replica.options.failover_wait,
        drain_timeout: DRAIN_TIMEOUT,
    };
    let gateway = gateway.create(http_ports)?;
    let pages = serve_admin(&replica, admin_port, certificate.clone(), &gateway);
    let gateway = in_background(gateway.run(replica.stop.clone()));

    let _peers = in_background(replica.peers.clone().run());
    let _pages = in_background(pages);
    let _counts = in_background(publish_counts(&replica));
    let idle = replica.options.rebalance_idle();
    let _rebalancing = idle.map(|idle| in_background(rebalance::run(&replica, idle)));
    let _secrets = in_background(follow_secret(&replica));
    let _certificates = certificate.map(|it| in_background(it.follow()));
    let _files = in_background(files);
    let front = task::spawn(infinicache_front::serve(
        listeners,
        LeadingProxy::from(replica.leader.subscribe()),
        FrontOptions {
            origins: Some(policies),
            ..front_options(&replica)
        },
        replica.stop.clone().cancelled_owned().boxed(),
    ));
    let id = replica.own.borrow().id;
    info!(%id, peers = ?replica.options.peers, "replica started");
    let drained = CancellationToken::new();
    let ending = async {
        shutdown.await;
        replica.drain();
        let ended = front.await.and(gateway.await);
        drained.cancel();
        ended
    };
    let following = async {
        match &witness {
            Some(witness) => follow_or_lead(&replica, witness, &drained).await,
            None => _ = drained.run_until_cancelled(follow_only(&replica)).await,
        }
    };
    tokio::join!(ending, following).0?;
    info!("stopped");
    Ok(())
}

/// Starts the tasks that only a possible leader needs: the peer port, and the probe of the store.
async fn prepare_to_lead(replica: &Replica) -> anyhow::Result<[AbortOnDropHandle<()>; 2]> {
    let address = replica.options.peer_listen;
    let port = infinicache_socket::listen(address, Keepalive::INTERNAL).await;
    let port = port.with_context(|| format!("cannot listen on {address}"))?;
    let status = listener::serve(port, replica.own.subscribe(), replica.secret.clone());
    let readiness = replica.readiness.clone();
    let store = replica.options.proxy.reach_store()?;
    let store = store.map(move |()| readiness.record_store_reached());
    Ok([in_background(status), in_background(store)])
}

/// Spawns a task that is aborted when the returned handle is dropped.
fn in_background(work: impl Future<Output = ()> + Send + 'static) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(task::spawn(work))
}

/// Returns a task that serves the admin port until it is dropped.
fn serve_admin(
    replica: &Replica,
    port: Arc<Listener>,
    certificate: Option<Certificate>,
    gateway: &Gateway,
) -> impl Future<Output = ()> + use<> {
    let pages = admin::routes(AdminPages {
        own: replica.own.subscribe(),
        metrics: replica.metrics.clone(),
        hot_cache: replica.hot_cache.clone(),
        store_metrics: replica.store_metrics.clone(),
        leader: replica.leader.subscribe(),
        term: replica.term_pages.subscribe(),
        readiness: replica.readiness.clone(),
        certificate,
        gateway: gateway.metrics.clone(),
    });
    async {
        if let Err(error) = infinicache_daemon::pages::serve(port, pages, future::pending()).await {
            warn!(%error, "admin server failed");
        }
    }
}

/// Returns a task that keeps the counters in the replica's status up to date.
fn publish_counts(replica: &Replica) -> impl Future<Output = ()> + use<> {
    let (own, metrics) = (replica.own.clone(), replica.metrics.clone());
    let (readiness, shedder) = (replica.readiness.clone(), replica.shedder.clone());
    async move {
        loop {
            time::sleep(COUNTS_INTERVAL).await;
            let counts = metrics.counts();
            let clients = readiness
                .unready_reason()
                .is_none()
                .then(|| shedder.clients());
            own.send_if_modified(|own| {
                let is_new = (own.counts, own.clients) != (counts, clients);
                (own.counts, own.clients) = (counts, clients);
                is_new
            });
        }
    }
}

/// Returns a task that reloads the secret when its files change.
fn follow_secret(replica: &Replica) -> impl Future<Output = ()> + use<> {
    let source = replica.options.proxy.secret.clone();
    source.follow(replica.secret.clone())
}

fn front_options(replica: &Replica) -> FrontOptions {
    let config = &replica.options.proxy;
    FrontOptions {
        max_connections: connection_limit::wanted_connections(config, files::limit()),
        timeouts: config.client_timeouts(),
        drain_timeout: DRAIN_TIMEOUT,
        failover_wait: replica.options.failover_wait,
        accepts: replica.accepts.subscribe(),
        leader_tls_port: replica.leader_tls_port.subscribe(),
        ports: config.client_ports(),
        counters: replica.sessions.clone(),
        shedder: replica.shedder.clone(),
        ..FrontOptions::default()
    }
}

/// Makes the replica forward to the peer `id`, and returns what that leader has announced.
fn follow<'a>(replica: &Replica, peers: &'a [Peer], id: RunId) -> Option<&'a Leadership> {
    let Role::Leader(leader) = &peers.iter().find(|it| it.status.id == id)?.status.role else {
        return None;
    };
    replica.metrics.leader_keys.set(leader.keys.unwrap_or(0));
    replica.set_leader(replica.peers.address(id).map(|at| KnownLeader {
        epoch: leader.epoch,
        redis: (at.ip(), leader.redis_port).into(),
        tls_port: leader.tls_port,
    }));
    Some(leader)
}

/// Follows whichever peer leads. Never returns.
async fn follow_only(replica: &Replica) {
    let election = Election::new(replica.options.failover_after, clock::now());
    let mut changes = replica.peers.changes();
    loop {
        changes.mark_unchanged();
        let peers = replica.peers.connected();
        match election.leader(&peers, clock::now()) {
            Some(id) => _ = follow(replica, &peers, id),
            None => replica.set_leader(None),
        }
        let _ = time::timeout(listener::STATUS_INTERVAL, changes.changed()).await;
    }
}

/// Follows the leader, and tries to take over when there is none. A draining replica keeps
/// following until its front is `drained`, because commands in progress there may need the next
/// leader.
async fn follow_or_lead(
    replica: &Replica,
    witness: &Arc<dyn Witness>,
    drained: &CancellationToken,
) {
    let mut startup = Startup::default();
    let mut is_released = startup.is_released(&**witness).await;
    let mut election = Election::new(replica.options.failover_after, clock::now());
    let mut changes = replica.peers.changes();
    let mut last = LastLeader::default();
    // The time since which there has been no leader.
    let mut vacant = None;
    while !drained.is_cancelled() {
        changes.mark_unchanged();
        let (own, peers) = (replica.own.borrow(), replica.peers.connected());
        let random = random::u32().unwrap_or(u32::MAX);
        let are_tried = is_released || replica.peers.are_tried();
        let wait_until = match election.next(&own, &peers, are_tried, random, clock::now()) {
            Next::Follow(id) => {
                vacant = None;
                is_released = false;
                if let Some(leader) = follow(replica, &peers, id) {
                    last = LastLeader {
                        members: leader.members(),
                        pool: leader.pool(),
                    };
                }
                clock::now() + listener::STATUS_INTERVAL
            }
            Next::Wait(until) => {
                replica.set_leader(None);
                until
            }
            Next::Campaign => {
                replica.set_leader(None);
                let vacant = *vacant.get_or_insert_with(clock::now);
                let candidacy = Candidacy {
                    replica,
                    witness,
                    is_released: mem::take(&mut is_released),
                };
                let is_allowed = if replica.leader_history.has_served() {
                    candidacy.passes_pre_vote(&last.members, vacant).await
                } else if startup.may_have_successor() && replica.peers.has_unreached() {
                    false
                } else {
                    candidacy.is_released || !startup.has_leader(&**witness).await
                };
                if is_allowed {
                    campaign(candidacy, &mut last).await;
                    election.failed(random, clock::now());
                } else {
                    election.denied(clock::now());
                    replica.readiness.record_denial();
                }
                continue;
            }
        };
        tokio::select! {
            biased;
            () = drained.cancelled() => {}
            _ = changes.changed() => {}
            () = time::sleep_until(wait_until.into()) => {}
        }
    }
}

/// Runs one attempt to lead and the resulting term, then returns to the follower role.
async fn campaign(candidacy: Candidacy<'_>, last: &mut LastLeader) {
    let replica = candidacy.replica;
    replica.metrics.elections.inc();
    match candidacy.run(last).await {
        Ok(()) => info!("term ended"),
        Err(error) => {
            warn!(%error, "term ended");
            if error.downcast_ref() == Some(&StepDown::OtherLeader) {
                replica.readiness.record_denial();
            }
        }
    }
    replica.own.send_modify(|own| own.role = Role::Follower);
    replica.term_pages.send_replace(None);
    replica.accepts.send_replace(true);
    replica.set_leader(None);
}
