//! What operators see: probes, metrics, a report and the status page over HTTP.

pub(crate) mod throughput;

use std::{fmt::Write, sync::Arc};

use axum::{
    Json, Router,
    extract::State,
    http::StatusCode,
    response::{IntoResponse, Response},
    routing::get,
};
use infinicache_cache::{Cache, TenantUsage};
use infinicache_daemon::{exposition, pages::status, process_metrics};
use infinicache_host::watch;
use infinicache_pool::Nodes;
use infinicache_redis::{Metrics as RedisMetrics, SlowLog};
use infinicache_wire::{
    Secret,
    cache_report::{CacheReport, ThroughputSample},
    control::NodeState,
};
use prometheus_client::registry::Registry;

use crate::{certificate::Certificate, deprecated};

/// How many slow commands a report has.
const SLOW_COMMANDS: usize = 10;

/// What the handlers look at.
#[derive(Clone)]
pub(crate) struct Admin {
    pub(crate) cache: Cache,
    pub(crate) nodes: Nodes,
    pub(crate) redis_metrics: Arc<RedisMetrics>,
    /// The fastest pace of repair.
    pub(crate) repair_bytes_per_second: u64,
    /// That of the pool.
    pub(crate) secret: Secret,
    pub(crate) slow_log: Arc<SlowLog>,
    pub(crate) throughput: watch::Receiver<Vec<ThroughputSample>>,
    pub(crate) certificate: Option<Certificate>,
}

/// The pages.
pub(crate) fn routes(admin: Admin) -> Router {
    Router::new()
        .route("/", get(show))
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(ready))
        .route("/metrics", get(metrics))
        .route("/report", get(tell))
        .with_state(admin)
}

/// Whether clients are answered.
async fn ready(State(admin): State<Admin>) -> Response {
    match admin.cache.closed_reason() {
        None => "ready\n".into_response(),
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response(),
    }
}

async fn tell(State(admin): State<Admin>) -> Json<CacheReport> {
    Json(admin.report())
}

async fn show(State(admin): State<Admin>) -> Response {
    status::of_cache(&admin.report())
}

async fn metrics(State(admin): State<Admin>) -> Response {
    let mut registry = Registry::with_prefix("infinicache_proxy");
    admin.redis_metrics.register(&mut registry);
    admin.cache.register_metrics(&mut registry);
    admin.cache.refresh_metrics(admin.repair_bytes_per_second);
    admin.nodes.register_metrics(&mut registry);
    admin.nodes.refresh_metrics();
    let mut text = exposition::text(&registry);
    admin.nodes(&mut text);
    admin.tenants(&mut text);
    text.extend(admin.certificate.as_ref().map(Certificate::metrics));
    text += &process_metrics();
    infinicache_daemon::pages::metrics(deprecated::METRICS.add_to(&text))
}

impl Admin {
    fn report(&self) -> CacheReport {
        CacheReport {
            key: self.secret.fingerprint(),
            throughput: self.throughput.borrow(),
            slow_commands: self.slow_log.report(SLOW_COMMANDS),
            idle_seconds: self.redis_metrics.idle_time().as_secs(),
            ..self.cache.report()
        }
    }

    /// What each tenant has, and may have: there are no more than users may be
    /// [divided](infinicache_cache::tenant) into.
    fn tenants(&self, text: &mut String) {
        let tenants = self.cache.tenants();
        let mut family =
            |name: &str, kind: &str, help: &str, value: &dyn Fn(&TenantUsage) -> Option<u64>| {
                describe(text, name, kind, help);
                for tenant in &tenants {
                    let Some(value) = value(tenant) else { continue };
                    let prefix = tenant.prefix.as_str();
                    line(text, format_args!("{name}{{tenant=\"{prefix}\"}} {value}"));
                }
            };
        family(
            "infinicache_proxy_tenant_keys",
            "gauge",
            "Keys of a tenant",
            &|tenant| Some(tenant.tally.keys()),
        );
        family(
            "infinicache_proxy_tenant_bytes",
            "gauge",
            "Bytes of their values",
            &|tenant| Some(tenant.tally.bytes),
        );
        family(
            "infinicache_proxy_tenant_quota_bytes",
            "gauge",
            "Bytes that they may have, if there is a quota",
            &|tenant| tenant.quota,
        );
        family(
            "infinicache_proxy_tenant_evicted_total",
            "counter",
            "Values of a tenant that were evicted",
            &|tenant| Some(tenant.tally.evicted),
        );
    }

    /// The nodes' own figures, as they last told them.
    fn nodes(&self, text: &mut String) {
        const STATES: [NodeState; 5] = [
            NodeState::Asleep,
            NodeState::Waking,
            NodeState::Active,
            NodeState::Draining,
            NodeState::Lost,
        ];
        let states = self.nodes.list().states();
        let name = "infinicache_proxy_nodes";
        describe(text, name, "gauge", "Nodes of the pool by state");
        for state in STATES {
            let count = states.iter().filter(|of_node| **of_node == state).count();
            line(
                text,
                format_args!("{name}{{state=\"{}\"}} {count}", state.as_str()),
            );
        }

        let nodes = &self.nodes;
        let members: Vec<_> = nodes
            .members()
            .all()
            .into_iter()
            .map(|member| (nodes.list().name(member.node), member))
            .collect();
        let mut family = |name: &str, kind: &str, help: &str, value: &dyn Fn(usize) -> u64| {
            describe(text, name, kind, help);
            for (index, (node, member)) in members.iter().enumerate() {
                // `instance` is the deprecated name: Prometheus uses it for the target.
                let labels = format!(
                    "node=\"{node}\",node_instance=\"{0}\",instance=\"{0}\",class=\"{1}\"",
                    member.instance, member.class
                );
                line(text, format_args!("{name}{{{labels}}} {}", value(index)));
            }
        };
        let report = |index: usize| members[index].1.report();
        family(
            "infinicache_node_placed_bytes",
            "gauge",
            "Bytes that the proxy placed",
            &|index| members[index].1.memory.used(),
        );
        family(
            "infinicache_node_capacity_bytes",
            "gauge",
            "Bytes it may hold",
            &|index| report(index).capacity_bytes,
        );
        family(
            "infinicache_node_used_bytes",
            "gauge",
            "Bytes it holds",
            &|index| report(index).used_bytes,
        );
        family(
            "infinicache_node_pending_bytes",
            "gauge",
            "Bytes being written",
            &|index| report(index).pending_bytes,
        );
        family(
            "infinicache_node_dead_bytes",
            "gauge",
            "Bytes deleted, not freed",
            &|index| report(index).dead_bytes,
        );
        family(
            "infinicache_node_disk_errors_total",
            "counter",
            "Units that its disk failed to write or read",
            &|index| report(index).disk_errors,
        );
        family(
            "infinicache_node_chunks",
            "gauge",
            "Complete chunks",
            &|index| report(index).chunks,
        );
        family(
            "infinicache_node_resident_bytes",
            "gauge",
            "Resident memory",
            &|index| report(index).resident_bytes,
        );
        family(
            "infinicache_node_puts_total",
            "counter",
            "Units stored",
            &|index| report(index).puts,
        );
        family(
            "infinicache_node_gets_total",
            "counter",
            "Units given back",
            &|index| report(index).gets,
        );
        family(
            "infinicache_node_not_found_total",
            "counter",
            "Units not held",
            &|index| report(index).not_found,
        );
        family(
            "infinicache_node_full_total",
            "counter",
            "Units refused for room",
            &|index| report(index).full,
        );
        family(
            "infinicache_node_received_bytes_total",
            "counter",
            "Bytes received",
            &|index| report(index).bytes_in,
        );
        family(
            "infinicache_node_sent_bytes_total",
            "counter",
            "Bytes given back",
            &|index| report(index).bytes_out,
        );
    }
}

fn describe(text: &mut String, name: &str, kind: &str, help: &str) {
    line(
        text,
        format_args!("# HELP {name} {help}.\n# TYPE {name} {kind}"),
    );
}

fn line(text: &mut String, line: std::fmt::Arguments<'_>) {
    writeln!(text, "{line}").expect("a string takes everything");
}
