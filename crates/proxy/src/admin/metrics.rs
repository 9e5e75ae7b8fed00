//! Renders the leader's metrics in the Prometheus text format.
//!
//! Nodes send their statistics with each pong, and the leader exports them, so that Prometheus need
//! not scrape a node and thereby wake it.

use infinicache_cache::TenantUsage;
use infinicache_daemon::{
    exposition::{self, write_family},
    process_metrics,
};
use infinicache_pool::{Member, Nodes};
use infinicache_wire::{control::NodeState, message::NodeReport};
use prometheus_client::registry::Registry;

use super::state::Admin;
use crate::{certificate::Certificate, deprecated, hot_cache};

/// A metric's name, its help, and a function that reads its value from a `T`.
type Row<T, Value> = (&'static str, &'static str, fn(&T) -> Value);

#[rustfmt::skip]
const TENANT_METRICS: [Row<TenantUsage, Option<u64>>; 4] = [
    ("infinicache_proxy_tenant_keys", "Keys of the tenant", |it| Some(it.tally.keys())),
    ("infinicache_proxy_tenant_bytes", "Size of the tenant's values", |it| Some(it.tally.bytes)),
    ("infinicache_proxy_tenant_quota_bytes", "The tenant's quota, if it has one", |it| it.quota),
    ("infinicache_proxy_tenant_evicted_total", "Values of the tenant that were evicted", |it| Some(it.tally.evicted)),
];

#[rustfmt::skip]
const NODE_METRICS: [Row<Member, u64>; 16] = [
    ("infinicache_node_placed_bytes", "Bytes that the proxy has placed on the node", |it| it.memory.used()),
    ("infinicache_node_capacity_bytes", "Capacity of the node", |it| it.memory.capacity()),
    ("infinicache_node_used_bytes", "Bytes stored on the node", |it| it.report().used_bytes),
    ("infinicache_node_pending_bytes", "Bytes of writes in progress", |it| it.report().pending_bytes),
    ("infinicache_node_dead_bytes", "Bytes deleted but not yet freed", |it| it.report().dead_bytes),
    ("infinicache_node_spare_bytes", "Memory of deleted chunks that is kept for the next writes", |node| node.report().spare_bytes),
    ("infinicache_node_disk_errors_total", "Failed disk reads and writes", |it| it.report().disk_errors),
    ("infinicache_node_refuses_writes", "1 while the disk is full or fails writes", |node| node.disk_refuses_writes().into()),
    ("infinicache_node_chunks", "Complete chunks on the node", |it| it.report().chunks),
    ("infinicache_node_resident_bytes", "Resident memory of the node", |it| it.report().resident_bytes),
    ("infinicache_node_puts_total", "Units stored", |it| it.report().puts),
    ("infinicache_node_gets_total", "Units read", |it| it.report().gets),
    ("infinicache_node_not_found_total", "Reads of units that the node does not have", |it| it.report().not_found),
    ("infinicache_node_full_total", "Units rejected for lack of space", |it| it.report().full),
    ("infinicache_node_received_bytes_total", "Bytes received", |it| it.report().bytes_in),
    ("infinicache_node_sent_bytes_total", "Bytes sent", |it| it.report().bytes_out),
];

#[rustfmt::skip]
const DISK_METRICS: [Row<NodeReport, f64>; 4] = [
    ("infinicache_node_disk_reads_total", "Disk reads", |report| report.disk_reads.operations as f64),
    ("infinicache_node_disk_read_seconds_total", "Total duration of disk reads", |report| report.disk_reads.seconds()),
    ("infinicache_node_disk_writes_total", "Disk writes", |report| report.disk_writes.operations as f64),
    ("infinicache_node_disk_write_seconds_total", "Total duration of disk writes", |report| report.disk_writes.seconds()),
];

/// Returns all metrics, followed by their deprecated aliases.
pub(super) fn render(admin: &Admin) -> String {
    let Admin { cache, nodes, .. } = admin;
    let mut registry = Registry::with_prefix("infinicache_proxy");
    admin.redis_metrics.register(&mut registry);
    cache.register_metrics(&mut registry);
    cache.refresh_metrics(admin.repair_bytes_per_second);
    nodes.register_metrics(&mut registry);
    nodes.refresh_metrics();
    let mut text = exposition::text(&registry);
    write_nodes(&mut text, nodes);
    write_tenants(&mut text, &cache.tenants());
    text.extend(admin.certificate.as_ref().map(Certificate::metrics));
    text += &hot_cache::metrics(cache.hot_cache());
    text += &process_metrics();
    deprecated::METRICS.add_to(&text)
}

fn write_tenants(text: &mut String, tenants: &[TenantUsage]) {
    for (name, help, value) in TENANT_METRICS {
        let samples = tenants.iter().filter_map(|tenant| {
            let labels = format!("{{tenant=\"{}\"}}", tenant.prefix.as_str());
            Some((labels, value(tenant)?))
        });
        write_family(text, name, help, samples);
    }
}

fn write_nodes(text: &mut String, nodes: &Nodes) {
    use NodeState::{Active, Asleep, Draining, Lost, Waking};
    let states = nodes.list().states();
    let counts = [Asleep, Waking, Active, Draining, Lost].map(|state| {
        let count = states.iter().filter(|it| **it == state).count();
        (format!("{{state=\"{}\"}}", state.as_str()), count as u64)
    });
    write_family(text, "infinicache_proxy_nodes", "Nodes by state", counts);

    let members = nodes.members().all();
    let labels = |member: &Member| {
        let (node, instance) = (nodes.list().name(member.node), member.instance);
        // `instance` is the deprecated name: Prometheus uses it for the scrape target.
        format!(
            "{{node=\"{node}\",node_instance=\"{instance}\",instance=\"{instance}\",class=\"{}\"}}",
            member.class
        )
    };
    for (name, help, value) in NODE_METRICS {
        let samples = members.iter().map(|member| (labels(member), value(member)));
        write_family(text, name, help, samples);
    }
    for (name, help, value) in DISK_METRICS {
        let on_disk = members
            .iter()
            .filter(|member| member.report().disk.is_some());
        let samples = on_disk.map(|member| (labels(member), value(&member.report())));
        write_family(text, name, help, samples);
    }
}
