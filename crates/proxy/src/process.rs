//! The process: what is started, in order, and how it ends.

mod background_tasks;
mod ports;
mod settings;
mod term;
mod tier_tasks;

use std::{
    future::Future,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use infinicache_connection::Shedder;
use infinicache_daemon::{files, memory};
use infinicache_engine::{Budget, LatencyTracker};
use infinicache_erasure::{Code, Kernel};
use infinicache_host::{task, watch};
use infinicache_platform::Watched;
use infinicache_socket::{Listener, entrance::Entrance};
use infinicache_wire::{Secret, control::ProxyStatus};
use tokio::time;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::info;

use self::{background_tasks::BackgroundTasks, ports::NodePort};
pub use self::{
    ports::Ports,
    term::{PoolSummary, Term, TermStatus},
};
use crate::{
    access_options::Access,
    admin,
    cache::Cache,
    command::{ServerContext, SlowLog},
    config::Config,
    connection_limit,
    gc_queue::GcQueue,
    metadata::tombstones::Tombstones,
    metrics::Metrics,
    pool::{self, Nodes},
    rate_limiter::RateLimiter,
    recovery,
    redis_adapter::{Keyspace, RedisObserver, ToRelay},
    server, tiers,
    upkeep::{self, repair_queue::RepairQueue},
};

/// How often a replica hears of its term at least.
const REPORT: Duration = Duration::from_millis(100);

/// Repairs that run at once.
const PARALLEL_REPAIRS: u64 = 2;

/// Runs a proxy until `shutdown` completes. Both are boxed, so that the proxy is compiled with this
/// crate, and not again with each program that runs it.
///
/// # Errors
///
/// If the configuration makes no sense or a port cannot be bound; nothing has been started then.
/// Or if this run of the proxy has to end, because another leads the pool.
pub fn run(
    config: Config,
    shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, anyhow::Result<()>> {
    let running = async {
        config.check()?;
        let ports = Ports::bind(&config, false).await?;
        serve(config, ports, None, shutdown).await
    };
    running.boxed()
}

/// Runs a proxy for a replica, which keeps the `ports`: clients are served once it leads. The
/// replica shows what is for operators.
///
/// # Errors
///
/// As those of [`run`].
pub fn lead(
    config: Config,
    ports: Ports,
    term: Term,
    shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, anyhow::Result<()>> {
    serve(config, ports, Some(term), shutdown).boxed()
}

async fn serve(
    config: Config,
    ports: Ports,
    term: Option<Term>,
    shutdown: BoxFuture<'static, ()>,
) -> anyhow::Result<()> {
    memory::decay();
    let code = config.code()?;
    let watched = watch_platform(&config).await?;
    let secret = config.secret.load()?;
    config
        .last_good
        .restore(&config.access, &config.tiers, code);
    let access = config.access.load()?;
    let max_connections = connection_limit::affordable(&config, files::limit());

    let (cache, node_listener) = bind_pool(&config, code, &secret, term.as_ref()).await?;
    let queue = Arc::new(RepairQueue::default());
    if let Some(timeouts) = settings::prepare_timeouts(&config, term.is_some()) {
        recovery::prepare(&cache, config.nodes.len(), timeouts);
    }
    let mut tasks = BackgroundTasks::default();
    follow_cache(&mut tasks, &cache, &queue);
    tasks.spawn(config.secret.clone().follow(secret.clone()));
    run_pool(&mut tasks, cache.nodes(), node_listener);
    let inherited = term.as_ref().map(|it| it.inherited.clone());
    let inherited = inherited.unwrap_or_default();
    discover(&mut tasks, &cache, watched, &inherited);
    let open = recover(&mut tasks, &config, &cache, inherited.keys);
    run_upkeep(&mut tasks, &config, &cache, &queue);
    let tiers = tier_tasks::start(&mut tasks, &config, &cache);
    let shown = shown(&mut tasks, &config, &cache, queue, &secret);
    let slow_log = shown.slow_log.clone();
    let admin = Admin::start(shown, &ports, term.as_ref());

    let (shutdown, term) = (shutdown.shared(), term.map(Arc::new));
    if let Some(term) = &term
        && let Some(ended) = begin_term(&mut tasks, term, &cache, open, shutdown.clone()).await
    {
        return ended;
    }
    log_serving(&config, &ports, code)?;
    follow_access(&mut tasks, &cache, &access, &ports, term.is_some());
    let clients = Clients {
        cache: &cache,
        config: &config,
        max_connections,
        secret,
        slow_log,
        beside_others: term.is_some(),
        shedder: term
            .as_ref()
            .map_or_else(Shedder::default, |it| it.shedder.clone()),
    };
    let resigning = async {
        tiers.finish().await;
        resign(&cache, tasks, term.as_deref()).await;
    };
    tokio::select! {
        biased;
        served = clients.serve(ports.redis, access, tiers.begin(shutdown), resigning) => served?,
        () = tiers.until_interrupted() => {}
    }
    admin.stop().await;
    info!("stopped");
    Ok(())
}

/// The watch of what the platform tells of nodes, if discovery is on.
async fn watch_platform(config: &Config) -> anyhow::Result<Option<Watched>> {
    if !config.discovery.is_on() {
        return Ok(None);
    }
    let watched = Watched::new(&config.discovery).await?;
    Ok(Some(watched))
}

/// Binds the port that nodes dial, and makes the cache over their pool.
async fn bind_pool(
    config: &Config,
    code: Code,
    secret: &Secret,
    term: Option<&Term>,
) -> anyhow::Result<(Cache, Listener)> {
    let witness = term.map(|it| it.witness.clone());
    let proxies = term.map(|it| it.proxies.clone());
    let node_port = NodePort::bind(config).await?;
    let pool = settings::pool(config, code, secret, node_port.advertise, witness)?;
    Ok((cache(config, code, pool, proxies)?, node_port.listener))
}

/// Follows the term of a replica, and waits until the cache is `open`; how the run ended, if it did
/// before that.
async fn begin_term(
    tasks: &mut BackgroundTasks,
    term: &Arc<Term>,
    cache: &Cache,
    open: CancellationToken,
    shutdown: impl Future<Output = ()>,
) -> Option<anyhow::Result<()>> {
    tasks.spawn(follow_term(term.clone(), cache.clone()));
    tasks.spawn(term::end_when_fenced(cache.nodes().clone()));
    tokio::select! {
        biased;
        () = shutdown => Some(Ok(())),
        why = cache.nodes().termination().over() => Some(Err(why.into())),
        () = open.cancelled() => None,
    }
}

/// Logs where clients are served, and with what.
fn log_serving(config: &Config, ports: &Ports, code: Code) -> anyhow::Result<()> {
    let address = ports.redis[0].listener.local_addr()?;
    let (nodes, kernel) = (config.nodes.len(), Kernel::detect());
    info!(%address, nodes, %code, kernel = kernel.name(), "serving");
    Ok(())
}

/// Users and the certificate are kept as their files are.
fn follow_access(
    tasks: &mut BackgroundTasks,
    cache: &Cache,
    access: &Access,
    ports: &Ports,
    beside_others: bool,
) {
    let metrics = cache.metrics().clone();
    let told = move |is_followed| metrics.users_followed(is_followed);
    tasks.spawn(access.clone().follow(told));
    // A replica does so itself, whether it leads or not.
    if let Some(certificate) = ports.certificate.clone().filter(|_| !beside_others) {
        tasks.spawn(certificate.follow());
    }
}

/// Finds out what there is, if that has to be done, and goes on telling the witness who leads, and the
/// backing store what changes. Cancelled once the cache is open.
fn recover(
    tasks: &mut BackgroundTasks,
    config: &Config,
    cache: &Cache,
    keys_before: Option<u64>,
) -> CancellationToken {
    let open = CancellationToken::new();
    let (cache, opened) = (cache.clone(), open.clone());
    let (first_look, checkpoint_every) =
        (settings::first_look(config), config.tiers.checkpoint_every);
    tasks.spawn(async move {
        let mut uncounted = None;
        if cache.nodes().prepare_phase().is_recovering() {
            uncounted = recovery::run(cache.clone(), first_look, keys_before).await;
        }
        let log_read = opened.clone();
        let losses = async {
            if let Some(losses) = uncounted {
                log_read.cancelled().await;
                losses.count(&cache);
            }
        };
        let log = async {
            let Some(log) = &cache.metadata().log else {
                return opened.cancel();
            };
            let why = tiers::load::run(&cache, log, checkpoint_every, opened).await;
            cache.nodes().termination().end(why);
        };
        let record = async {
            if let Some(record) = cache.nodes().leader_record() {
                record.keep().await;
            }
        };
        tokio::join!(log, losses, record);
    });
    open
}

/// Tells a replica what becomes of its term, until it resigns.
async fn follow_term(term: Arc<Term>, cache: Cache) {
    let mut changes = cache.nodes().membership().changes();
    while !cache.nodes().lease().has_resigned() {
        changes.mark_unchanged();
        term.report(&cache);
        let _ = time::timeout(REPORT, changes.changed()).await;
    }
}

/// Gives up the lead, and all work. Peers hear of it after the members, which would refuse them before.
async fn resign(cache: &Cache, tasks: BackgroundTasks, term: Option<&Term>) {
    cache.nodes().resign().await;
    drop(tasks);
    if let Some(term) = term {
        term.report(cache);
    }
}

/// The cache over its pool, with nothing at work yet. Beside others it knows of all `proxies`.
fn cache(
    config: &Config,
    code: Code,
    pool: pool::Settings,
    proxies: Option<watch::Receiver<Vec<ProxyStatus>>>,
) -> anyhow::Result<Cache> {
    let metrics = Arc::new(Metrics::new());
    let latencies = Arc::new(LatencyTracker::default());
    let proxies = proxies.unwrap_or_else(|| watch::channel(Vec::new()).1);
    let settings = settings::cache(
        config,
        code,
        pool.epoch.clone(),
        proxies,
        &metrics.tiers.requests,
    )?;
    let addresses = config.nodes.clone();
    let nodes = Nodes::new(pool, addresses, latencies.clone(), metrics.clone());
    let members = nodes.members().clone();
    let tombstones = Arc::new(Tombstones::default());
    Ok(Cache::new(
        settings,
        nodes,
        Budget::new(usize::try_from(config.buffer_bytes.0)?),
        latencies,
        metrics,
        Arc::new(GcQueue::new(members, tombstones.clone())),
        tombstones,
    ))
}

/// What objects leave behind is done, what happens to members is followed, what is idle ends.
fn follow_cache(tasks: &mut BackgroundTasks, cache: &Cache, queue: &Arc<RepairQueue>) {
    use upkeep::background;
    tasks.spawn(background::run_gc_tasks(cache.clone(), queue.clone()));
    tasks.spawn(background::follow_nodes(cache.clone()));
    tasks.spawn(background::expire_idle(cache.clone()));
    tasks.spawn(background::finish_flushes(cache.clone()));
    tasks.spawn(upkeep::parts::run(cache.clone()));
}

/// Time passes for nodes, and they may dial.
fn run_pool(tasks: &mut BackgroundTasks, nodes: &Nodes, listener: Listener) {
    tasks.spawn(nodes.clone().live());
    tasks.spawn(pool::listener::open(listener, nodes.admission().clone()));
}

/// What the platform tells of nodes is taken in.
fn discover(
    tasks: &mut BackgroundTasks,
    cache: &Cache,
    watched: Option<Watched>,
    inherited: &PoolSummary,
) {
    let (nodes, metrics) = (cache.nodes().clone(), cache.metrics().clone());
    if let Some(watched) = watched {
        nodes.observer().inherit(&inherited.nodes);
        tasks.spawn(watched.run(
            move |reason| metrics.watch_failed(reason),
            move |seen| nodes.observer().observe(seen),
        ));
    }
}

/// Objects are kept whole, and the pool no larger than it has to be.
fn run_upkeep(
    tasks: &mut BackgroundTasks,
    config: &Config,
    cache: &Cache,
    queue: &Arc<RepairQueue>,
) {
    let (cache, queue) = (|| cache.clone(), || queue.clone());
    let limiter = RateLimiter::new(
        cache().metrics().clone(),
        config.repair_bytes_per_second.0,
        PARALLEL_REPAIRS,
    );
    for _ in 0..PARALLEL_REPAIRS {
        let (limiter, reencode_after) = (limiter.clone(), config.reencode_after);
        tasks.spawn(upkeep::repair::run(
            cache(),
            queue(),
            limiter,
            reencode_after,
        ));
    }
    let rate = config.evacuation_bytes_per_second.0 / config.evacuations;
    for _ in 0..config.evacuations {
        tasks.spawn(upkeep::evacuation::run(cache(), queue(), rate));
    }
    let (scale_down, rate) = (
        settings::scale_down(config),
        config.rebalance_bytes_per_second.0,
    );
    let limiter = (rate > 0).then(|| RateLimiter::new(cache().metrics().clone(), rate, 1));
    if cache().writes().growth.widths().are_elastic() {
        tasks.spawn(upkeep::reencode::run(cache(), scale_down, limiter.clone()));
    }
    tasks.spawn(upkeep::rebalance::run(cache(), queue(), limiter));
    tasks.spawn(upkeep::scale_up::run(cache()));
    tasks.spawn(upkeep::scale_down::run(cache(), scale_down));
    tasks.spawn(upkeep::pool_deletion::run(cache()));
    tasks.spawn(upkeep::scrub::run(cache(), config.scrub_bytes_per_second.0));
}

/// What operators see of the cache.
fn shown(
    tasks: &mut BackgroundTasks,
    config: &Config,
    cache: &Cache,
    repair_queue: Arc<RepairQueue>,
    secret: &Secret,
) -> admin::Admin {
    let (samples, throughput) = watch::channel(Vec::new());
    tasks.spawn(admin::throughput::sample(cache.clone(), samples));
    admin::Admin {
        cache: cache.clone(),
        repair_queue,
        repair_bytes_per_second: config.repair_bytes_per_second.0,
        secret: secret.clone(),
        slow_log: Arc::default(),
        throughput,
        certificate: None,
    }
}

/// The admin port, while this run serves it.
struct Admin {
    tracker: TaskTracker,
    stop: CancellationToken,
}

impl Admin {
    /// Serves it, or gives its pages to the replica that does.
    fn start(mut shown: admin::Admin, ports: &Ports, term: Option<&Term>) -> Self {
        let (tracker, stop) = (TaskTracker::new(), CancellationToken::new());
        // A replica serves these metrics itself, whether it leads or not.
        shown.certificate = ports.certificate.clone().filter(|_| term.is_none());
        let routes = admin::routes(shown);
        if let Some(term) = term {
            term.status
                .send_modify(|status| status.admin = Some(routes));
        } else {
            let stopped = stop.clone().cancelled_owned();
            let serving = infinicache_daemon::pages::serve(ports.admin.clone(), routes, stopped);
            task::spawn(tracker.track_future(serving));
        }
        Self { tracker, stop }
    }

    /// No request is taken any more; those that were are answered.
    async fn stop(self) {
        self.stop.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }
}

/// The clients of the Redis port.
struct Clients<'a> {
    cache: &'a Cache,
    config: &'a Config,
    max_connections: usize,
    secret: Secret,
    slow_log: Arc<SlowLog>,
    beside_others: bool,
    shedder: Shedder,
}

impl Clients<'_> {
    /// Serves them until `shutdown` completes, and is `resigning` once they are answered.
    ///
    /// # Errors
    ///
    /// If this run of the proxy had to end before.
    async fn serve(
        self,
        entrances: Vec<Entrance>,
        access: Access,
        shutdown: impl Future<Output = ()>,
        resigning: impl Future<Output = ()>,
    ) -> anyhow::Result<()> {
        let (cache, config) = (self.cache.clone(), self.config);
        let limits = settings::client_limits(config, self.max_connections);
        let port = entrances[0].listener.local_addr()?.port();
        let observer = RedisObserver::new(cache.clone(), port, limits);
        let context = ServerContext::new(Keyspace::new(cache.clone()), Arc::new(observer));
        let acl_file = access.acl_file();
        let context = context.guarded_by(access.accounts, acl_file);
        let context = context.trusting(self.secret).logging_to(self.slow_log);
        let to_relay = ToRelay {
            cache: cache.clone(),
            timeouts: settings::timeouts(config),
        };
        let over = OnceLock::new();
        let ending = async {
            tokio::select! {
                biased;
                () = shutdown => {}
                why = cache.nodes().termination().over() => { over.get_or_init(|| why); }
            }
            cache.writes().open().hand_over();
        };
        let limits = settings::server(config, self.max_connections, self.beside_others);
        let answered = async {
            if over.get().is_none() {
                resigning.await;
            }
        };
        server::serve(
            entrances,
            Arc::new(context),
            to_relay,
            limits,
            self.shedder,
            ending,
            answered,
        )
        .await;
        over.into_inner().map_or(Ok(()), |why| Err(why.into()))
    }
}
