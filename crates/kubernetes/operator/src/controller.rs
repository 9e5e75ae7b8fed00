//! Has each cache reconciled when something about it may have changed, and now and then anyway.

use std::{collections::BTreeMap, future::Future, sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt, future::join_all, stream};
use infinicache_daemon::chain;
use infinicache_host::backoff::Backoff;
use kube::{
    Api, Client, Error, ResourceExt,
    api::DynamicObject,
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
    client::WATCH_SECONDS,
    kinds::Kind,
    names::CACHE_LABEL,
    proxies::Proxies,
    reconcile::{Context, reconcile},
    resource::Cache,
    tolerations,
};

/// How many caches are reconciled at once.
const AT_ONCE: u16 = 4;

/// For how long changes of one cache are gathered: a rollout is many.
const GATHERING: Duration = Duration::from_millis(500);

/// How long is waited after a failure of one cache.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(2));

/// Where caches are looked after.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// In the whole cluster.
    Cluster,
    /// In these namespaces, which takes no right beyond them.
    Namespaces(Vec<String>),
}

/// Looks after all caches until `shutdown` completes; what has begun is finished.
pub async fn run<P: Proxies + Clone>(
    context: Context<P>,
    scope: Scope,
    shutdown: impl Future<Output = ()> + Send + 'static,
) {
    let overseer = Arc::new(Overseer {
        context,
        failures: Mutex::default(),
    });
    let shutdown = shutdown.shared();
    let places = match scope {
        Scope::Cluster => vec![None],
        Scope::Namespaces(names) => names.into_iter().map(Some).collect(),
    };
    let running = places.iter().map(|place| {
        let place = place.as_deref();
        let ends = shutdown.clone();
        controller(&overseer.context.client, place)
            .graceful_shutdown_on(ends)
            .run(Overseer::look_after, Overseer::failed, overseer.clone())
            .for_each(async |outcome| {
                if let Err(error) = outcome {
                    debug!(error = chain(&error), "not reconciled");
                }
            })
    });
    let client = &overseer.context.client;
    let pods = places
        .iter()
        .map(|place| tolerations::run(client, place.as_deref()));
    tokio::select! {
        _ = join_all(running) => {}
        _ = join_all(pods) => {}
        () = follow_demand(&overseer.context) => {}
    }
}

/// Reconciles each cache as soon as its leader wants more nodes. Never returns.
async fn follow_demand(context: &Context<impl Proxies>) {
    loop {
        let caches = stream::iter(context.leaders.poll(&context.proxies).await);
        let growing =
            caches.for_each_concurrent(usize::from(AT_ONCE), |(namespace, name)| async move {
                match reconcile(context, &namespace, &name).await {
                    Ok(done) => _ = context.metrics.steps.inc_by(done.steps as u64),
                    // The periodic reconcile tries again, and reports the error if it lasts.
                    Err(error) => debug!(namespace, name, error = chain(&error), "not reconciled"),
                }
            });
        growing.await;
    }
}

/// What tells of changes in a namespace, or in all.
fn controller(client: &Client, place: Option<&str>) -> Controller<Cache> {
    let caches = match place {
        Some(namespace) => Api::namespaced(client.clone(), namespace),
        None => Api::all(client.clone()),
    };
    let all = || watcher::Config::default().timeout(WATCH_SECONDS);
    let config = Config::default().concurrency(AT_ONCE).debounce(GATHERING);
    let mut controller = Controller::new(caches, all()).with_config(config);
    for kind in [Kind::DEPLOYMENT, Kind::NODE] {
        let resource = kind.resource();
        let parts: Api<DynamicObject> = match place {
            Some(namespace) => Api::namespaced_with(client.clone(), namespace, &resource),
            None => Api::all_with(client.clone(), &resource),
        };
        controller = controller.owns_with(parts, resource, all().labels(CACHE_LABEL));
    }
    controller
}

/// What reconciles, and remembers how often that has failed.
struct Overseer<P> {
    context: Context<P>,
    failures: Mutex<BTreeMap<ObjectRefKey, u32>>,
}

/// Namespace and name of a cache.
type ObjectRefKey = (String, String);

fn key(cache: &Cache) -> ObjectRefKey {
    (cache.namespace().unwrap_or_default(), cache.name_any())
}

impl<P: Proxies> Overseer<P> {
    async fn look_after(cache: Arc<Cache>, overseer: Arc<Self>) -> Result<Action, Error> {
        let (namespace, name) = key(&cache);
        let done = reconcile(&overseer.context, &namespace, &name).await?;
        overseer.context.metrics.reconciles.inc();
        overseer.context.metrics.steps.inc_by(done.steps as u64);
        overseer.failures().remove(&(namespace, name));
        Ok(done
            .again
            .map_or_else(Action::await_change, Action::requeue))
    }

    fn failed(cache: Arc<Cache>, error: &Error, overseer: Arc<Self>) -> Action {
        overseer.context.metrics.failures.inc();
        let mut failures = overseer.failures();
        let count = failures.entry(key(&cache)).or_default();
        let wait = BACKOFF.jittered(*count, getrandom::u32().unwrap_or(0));
        *count = count.saturating_add(1);
        let cache = ObjectRef::from_obj(&*cache);
        warn!(%cache, error = chain(error), ?wait, "cache cannot be looked after");
        Action::requeue(wait)
    }

    fn failures(&self) -> MutexGuard<'_, BTreeMap<ObjectRefKey, u32>> {
        // Each entry is whole at any time.
        self.failures.lock()
    }
}
