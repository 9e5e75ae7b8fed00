//! The process: what is started, in order, and how it ends.

mod ports;
mod settings;
mod term;

use std::{
    future::Future,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use infinicache_cache::{BackgroundTasks, Cache};
use infinicache_connection::Shedder;
use infinicache_daemon::{files, memory};
use infinicache_erasure::{Code, Kernel};
use infinicache_host::{task, watch};
use infinicache_platform::ClusterWatcher;
use infinicache_pool::Nodes;
use infinicache_redis::{Access, Metrics as RedisMetrics, Server, ServerSettings, SlowLog};
use infinicache_socket::{Listener, client_listener::ClientListener};
use infinicache_wire::Secret;
use tokio::time;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::info;

use self::ports::NodePort;
pub use self::{
    ports::Ports,
    term::{PoolSummary, Term, TermStatus},
};
use crate::{admin, config::Config, connection_limit};

/// How often a replica hears of its term at least.
const REPORT: Duration = Duration::from_millis(100);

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
    memory::enable_decay();
    let code = config.code()?;
    let watched = watch_platform(&config).await?;
    let secret = config.secret.load()?;
    config
        .last_good
        .restore(&config.access, &config.tiers, code);
    let access = config.access.load()?;
    let max_connections = connection_limit::affordable(&config, files::limit());

    let (nodes, cache, node_listener) = bind_pool(&config, code, &secret, term.as_ref()).await?;
    if let Some(timeouts) = settings::prepare_timeouts(&config, term.is_some()) {
        cache.prepare_recovery(config.nodes.len(), timeouts);
    }
    let mut tasks = BackgroundTasks::default();
    cache.spawn_housekeeping(&mut tasks);
    tasks.spawn(config.secret.clone().follow(secret.clone()));
    run_pool(&mut tasks, &nodes, node_listener);
    let inherited = term.as_ref().map(|it| it.inherited.clone());
    let inherited = inherited.unwrap_or_default();
    discover(&mut tasks, &nodes, watched, &inherited);
    let (first_look, checkpoint_every) =
        (settings::first_look(&config), config.tiers.checkpoint_every);
    let open = cache.spawn_recovery(&mut tasks, first_look, checkpoint_every, inherited.keys);
    cache.spawn_maintenance(&mut tasks, settings::maintenance(&config));
    let tiers = cache.spawn_tiers(&mut tasks, &config.tiers);
    let shown = shown(&mut tasks, &config, &nodes, &cache, &secret);
    let (slow_log, metrics) = (shown.slow_log.clone(), shown.redis_metrics.clone());
    let admin = Admin::start(shown, &ports, term.as_ref());

    let (shutdown, term) = (shutdown.shared(), term.map(Arc::new));
    if let Some(term) = &term
        && let Some(ended) =
            begin_term(&mut tasks, term, &nodes, &cache, open, shutdown.clone()).await
    {
        return ended;
    }
    log_serving(&config, &ports, code)?;
    follow_access(&mut tasks, metrics.clone(), &access, &ports, term.is_some());
    let clients = Clients {
        nodes: &nodes,
        cache: &cache,
        metrics,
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
        resign(&nodes, &cache, tasks, term.as_deref()).await;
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
async fn watch_platform(config: &Config) -> anyhow::Result<Option<ClusterWatcher>> {
    if !config.discovery.is_on() {
        return Ok(None);
    }
    let watched = ClusterWatcher::new(&config.discovery).await?;
    Ok(Some(watched))
}

/// Binds the port that nodes dial, and makes the cache over their pool.
async fn bind_pool(
    config: &Config,
    code: Code,
    secret: &Secret,
    term: Option<&Term>,
) -> anyhow::Result<(Nodes, Cache, Listener)> {
    let witness = term.map(|it| it.witness.clone());
    let proxies = term.map(|it| it.proxies.clone());
    let node_port = NodePort::bind(config).await?;
    let pool = settings::pool(config, code, secret, node_port.advertise, witness)?;
    let proxies = proxies.unwrap_or_else(|| watch::channel(Vec::new()).1);
    let settings = settings::cache(config, code, pool.epoch.clone(), proxies)?;
    let nodes = Nodes::new(pool, config.nodes.clone());
    let cache = Cache::new(settings, nodes.clone());
    Ok((nodes, cache, node_port.listener))
}

/// Follows the term of a replica, and waits until the cache is `open`; how the run ended, if it did
/// before that.
async fn begin_term(
    tasks: &mut BackgroundTasks,
    term: &Arc<Term>,
    nodes: &Nodes,
    cache: &Cache,
    open: CancellationToken,
    shutdown: impl Future<Output = ()>,
) -> Option<anyhow::Result<()>> {
    tasks.spawn(follow_term(term.clone(), nodes.clone(), cache.clone()));
    tasks.spawn(term::end_when_fenced(nodes.clone()));
    tokio::select! {
        biased;
        () = shutdown => Some(Ok(())),
        why = nodes.termination().over() => Some(Err(why.into())),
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
    metrics: Arc<RedisMetrics>,
    access: &Access,
    ports: &Ports,
    beside_others: bool,
) {
    let told = move |is_followed| metrics.users_followed(is_followed);
    tasks.spawn(access.clone().follow(told));
    // A replica does so itself, whether it leads or not.
    if let Some(certificate) = ports.certificate.clone().filter(|_| !beside_others) {
        tasks.spawn(certificate.follow());
    }
}

/// Tells a replica what becomes of its term, until it resigns.
async fn follow_term(term: Arc<Term>, nodes: Nodes, cache: Cache) {
    let mut changes = nodes.membership().changes();
    while !nodes.lease().has_resigned() {
        changes.mark_unchanged();
        term.report(&nodes, &cache);
        let _ = time::timeout(REPORT, changes.changed()).await;
    }
}

/// Gives up the lead, and all work. Peers hear of it after the members, which would refuse them before.
async fn resign(nodes: &Nodes, cache: &Cache, tasks: BackgroundTasks, term: Option<&Term>) {
    nodes.resign().await;
    drop(tasks);
    if let Some(term) = term {
        term.report(nodes, cache);
    }
}

/// Time passes for nodes, and they may dial.
fn run_pool(tasks: &mut BackgroundTasks, nodes: &Nodes, listener: Listener) {
    tasks.spawn(nodes.clone().live());
    tasks.spawn(infinicache_pool::accept_nodes(
        listener,
        nodes.admission().clone(),
    ));
}

/// What the platform tells of nodes is taken in.
fn discover(
    tasks: &mut BackgroundTasks,
    nodes: &Nodes,
    watched: Option<ClusterWatcher>,
    inherited: &PoolSummary,
) {
    let (nodes, failing) = (nodes.clone(), nodes.clone());
    if let Some(watched) = watched {
        nodes.observer().inherit(&inherited.nodes);
        tasks.spawn(watched.run(
            move |reason| failing.record_watch_failure(reason),
            move |seen| nodes.observer().observe(seen),
        ));
    }
}

/// What operators see of the cache.
fn shown(
    tasks: &mut BackgroundTasks,
    config: &Config,
    nodes: &Nodes,
    cache: &Cache,
    secret: &Secret,
) -> admin::Admin {
    let (samples, throughput) = watch::channel(Vec::new());
    tasks.spawn(admin::throughput::sample(
        cache.clone(),
        nodes.clone(),
        samples,
    ));
    admin::Admin {
        cache: cache.clone(),
        nodes: nodes.clone(),
        redis_metrics: Arc::default(),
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
    nodes: &'a Nodes,
    cache: &'a Cache,
    metrics: Arc<RedisMetrics>,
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
        entrances: Vec<ClientListener>,
        access: Access,
        shutdown: impl Future<Output = ()>,
        resigning: impl Future<Output = ()>,
    ) -> anyhow::Result<()> {
        let (cache, config) = (self.cache.clone(), self.config);
        let settings = ServerSettings {
            config: settings::server(config, self.max_connections, self.beside_others),
            limits: settings::client_limits(config, self.max_connections),
            port: entrances[0].listener.local_addr()?.port(),
            acl_file: access.acl_file(),
            accounts: access.accounts,
            secret: self.secret,
            metrics: self.metrics,
            slow_log: self.slow_log,
            shedder: self.shedder,
        };
        let server = Server::new(cache.clone(), settings);
        let over = OnceLock::new();
        let ending = async {
            tokio::select! {
                biased;
                () = shutdown => {}
                why = self.nodes.termination().over() => { over.get_or_init(|| why); }
            }
            cache.begin_handover();
        };
        let answered = async {
            if over.get().is_none() {
                resigning.await;
            }
        };
        server.serve(entrances, ending, answered).await;
        over.into_inner().map_or(Ok(()), |why| Err(why.into()))
    }
}
