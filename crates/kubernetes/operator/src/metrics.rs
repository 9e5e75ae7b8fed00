//! What the operator counts, and how the caches are that it looks after.

use std::{collections::BTreeMap, sync::Arc};

use axum::{Router, routing::get};
use infinicache_daemon::{exposition, process_metrics};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use parking_lot::Mutex;
use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};

/// The metrics of an operator.
#[derive(Debug)]
pub struct OperatorMetrics {
    registry: Registry,
    /// Times that a cache was looked after.
    pub(crate) reconciles: Counter,
    /// Times that one could not be.
    pub(crate) failures: Counter,
    /// Changes that were made for that.
    pub(crate) steps: Counter,
    shown: Family<CacheCondition, Gauge>,
    /// By namespace and name.
    caches: Mutex<BTreeMap<(String, String), Vec<Condition>>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CacheCondition {
    namespace: String,
    cache: String,
    r#type: String,
    status: String,
    reason: String,
}

impl Default for OperatorMetrics {
    fn default() -> Self {
        let mut registry = Registry::default();
        let own = registry.sub_registry_with_prefix("infinicache_operator");
        let [reconciles, failures, steps] = [
            ("reconciles", "Times that a cache was looked after"),
            ("failures", "Times that one could not be"),
            ("steps", "Changes that were made for that"),
        ]
        .map(|(name, help)| {
            let counter = Counter::default();
            own.register(name, help, counter.clone());
            counter
        });
        let shown = Family::default();
        own.register("cache_condition", "How each cache is", shown.clone());
        Self {
            registry,
            reconciles,
            failures,
            steps,
            shown,
            caches: Mutex::default(),
        }
    }
}

impl OperatorMetrics {
    /// How a cache is; nothing, if there is none any more.
    pub fn tell(&self, namespace: &str, name: &str, conditions: Option<&[Condition]>) {
        let key = (namespace.to_owned(), name.to_owned());
        // Each entry is whole at any time.
        let mut caches = self.caches.lock();
        match conditions {
            Some(conditions) => drop(caches.insert(key, conditions.to_vec())),
            None => drop(caches.remove(&key)),
        }
    }

    /// Forgets all caches: a replica that does not lead would report stale conditions.
    pub fn forget_caches(&self) {
        let mut caches = self.caches.lock();
        caches.clear();
    }

    /// All of them, as Prometheus reads them.
    pub fn render(&self) -> String {
        // Held until the text is there: another reader would find none of them.
        let caches = self.caches.lock();
        self.shown.clear();
        for ((namespace, cache), conditions) in &*caches {
            for it in conditions {
                let shown = CacheCondition {
                    namespace: namespace.clone(),
                    cache: cache.clone(),
                    r#type: it.type_.clone(),
                    status: it.status.clone(),
                    reason: it.reason.clone(),
                };
                self.shown.get_or_create(&shown).set(1);
            }
        }
        exposition::text(&self.registry)
    }
}

/// Returns the routes of the operator's admin port: `/healthz` and `/metrics`.
pub fn routes(metrics: Arc<OperatorMetrics>) -> Router {
    Router::new().route("/healthz", get(async || "ok\n")).route(
        "/metrics",
        get(async move || {
            infinicache_daemon::pages::metrics(process_metrics() + &metrics.render())
        }),
    )
}
