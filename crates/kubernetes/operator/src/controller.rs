//! Reconciles each cache periodically, and whenever it or one of its objects changes.

use std::{collections::BTreeMap, future::Future, sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt, future::join_all, stream};
use infinicache_daemon::chain;
use infinicache_host::backoff::Backoff;
use kube::{
    Api, Client, Error, ResourceExt,
    api::ListParams,
    runtime::{
        Controller,
        controller::{Action, Config},
        reflector::ObjectRef,
        watcher,
    },
};
use parking_lot::{Mutex, MutexGuard};
use tracing::{debug, warn};

use crate::{
    client::{WATCH_SECONDS, with_deadline},
    kinds::Kind,
    names::CACHE_LABEL,
    proxies::Proxies,
    reconcile::{Context, reconcile},
    resource::Cache,
    running_pods,
};

/// The number of caches that are reconciled concurrently.
const CONCURRENCY: u16 = 4;

/// How long changes to a cache are batched. A rollout causes many.
const DEBOUNCE: Duration = Duration::from_millis(500);

/// The backoff after a failed reconcile of a cache.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(2));

/// The namespaces that the operator watches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// All namespaces.
    Cluster,
    /// Only these namespaces, which requires no permissions outside them.
    Namespaces(Vec<String>),
}

/// Reconciles all caches until `shutdown` completes, then finishes the reconciles in progress.
pub async fn run<P: Proxies + Clone>(
    context: Context<P>,
    scope: Scope,
    shutdown: impl Future<Output = ()> + Send + 'static,
) {
    let reconciler = Arc::new(Reconciler {
        context,
        failures: Mutex::default(),
    });
    let shutdown = shutdown.shared();
    let namespaces = match scope {
        Scope::Cluster => vec![None],
        Scope::Namespaces(names) => names.into_iter().map(Some).collect(),
    };
    let mut kinds = vec![Kind::DEPLOYMENT, Kind::DAEMON_SET];
    // A watch that fails delays all others by its backoff. If Knative is installed later, the
    // periodic reconciles notice the changes of its Services.
    let any_namespace = namespaces.first().and_then(Option::as_deref);
    let services = Kind::NODE.api_in(&reconciler.context.client, any_namespace);
    if with_deadline(services.list(&ListParams::default().limit(1)))
        .await
        .is_ok()
    {
        kinds.push(Kind::NODE);
    }
    let running = namespaces.iter().map(|namespace| {
        let namespace = namespace.as_deref();
        let ends = shutdown.clone();
        controller(&reconciler.context.client, namespace, &kinds)
            .graceful_shutdown_on(ends)
            .run(
                Reconciler::reconcile_cache,
                Reconciler::failed,
                reconciler.clone(),
            )
            .for_each(async |outcome| {
                if let Err(error) = outcome {
                    debug!(error = chain(&error), "reconcile failed");
                }
            })
    });
    let client = &reconciler.context.client;
    let pods = namespaces
        .iter()
        .map(|namespace| running_pods::run(client, namespace.as_deref()));
    tokio::select! {
        _ = join_all(running) => {}
        _ = join_all(pods) => {}
        () = follow_demand(&reconciler.context) => {}
    }
}

/// Reconciles each cache as soon as its leader wants more nodes. Never returns.
async fn follow_demand(context: &Context<impl Proxies>) {
    loop {
        let caches = stream::iter(context.leaders.poll(&context.proxies).await);
        let growing =
            caches.for_each_concurrent(usize::from(CONCURRENCY), |(namespace, name)| async move {
                match reconcile(context, &namespace, &name).await {
                    Ok(done) => _ = context.metrics.steps.inc_by(done.steps as u64),
                    // The periodic reconcile retries, and reports the error if it persists.
                    Err(error) => {
                        debug!(namespace, name, error = chain(&error), "reconcile failed");
                    }
                }
            });
        growing.await;
    }
}

/// Creates a controller that watches one namespace, or all if `namespace` is `None`.
fn controller(client: &Client, namespace: Option<&str>, kinds: &[Kind]) -> Controller<Cache> {
    let caches = match namespace {
        Some(namespace) => Api::namespaced(client.clone(), namespace),
        None => Api::all(client.clone()),
    };
    let all = || watcher::Config::default().timeout(WATCH_SECONDS);
    let config = Config::default()
        .concurrency(CONCURRENCY)
        .debounce(DEBOUNCE);
    let mut controller = Controller::new(caches, all()).with_config(config);
    for kind in kinds {
        let parts = kind.api_in(client, namespace);
        controller = controller.owns_with(parts, kind.resource(), all().labels(CACHE_LABEL));
    }
    controller
}

/// The reconcile context, and the number of consecutive failures of each cache.
struct Reconciler<P> {
    context: Context<P>,
    failures: Mutex<BTreeMap<ObjectRefKey, u32>>,
}

/// Namespace and name of a cache.
type ObjectRefKey = (String, String);

fn key(cache: &Cache) -> ObjectRefKey {
    (cache.namespace().unwrap_or_default(), cache.name_any())
}

impl<P: Proxies> Reconciler<P> {
    async fn reconcile_cache(cache: Arc<Cache>, reconciler: Arc<Self>) -> Result<Action, Error> {
        let (namespace, name) = key(&cache);
        let done = reconcile(&reconciler.context, &namespace, &name).await?;
        reconciler.context.metrics.reconciles.inc();
        reconciler.context.metrics.steps.inc_by(done.steps as u64);
        reconciler.failures().remove(&(namespace, name));
        Ok(done
            .again
            .map_or_else(Action::await_change, Action::requeue))
    }

    fn failed(cache: Arc<Cache>, error: &Error, reconciler: Arc<Self>) -> Action {
        reconciler.context.metrics.failures.inc();
        let mut failures = reconciler.failures();
        let count = failures.entry(key(&cache)).or_default();
        let wait = BACKOFF.jittered(*count, getrandom::u32().unwrap_or(0));
        *count = count.saturating_add(1);
        let cache = ObjectRef::from_obj(&*cache);
        warn!(%cache, error = chain(error), ?wait, "reconcile failed; retrying");
        Action::requeue(wait)
    }

    fn failures(&self) -> MutexGuard<'_, BTreeMap<ObjectRefKey, u32>> {
        self.failures.lock()
    }
}
