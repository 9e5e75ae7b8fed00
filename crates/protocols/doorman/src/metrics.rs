//! The doorman's Prometheus metrics.

use infinicache_daemon::exposition;
use prometheus_client::{
    metrics::{
        counter::Counter,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets},
    },
    registry::{Registry, Unit},
};

/// The metrics of all doors.
#[derive(Debug)]
pub struct DoormanMetrics {
    registry: Registry,
    /// The number of open connections.
    pub(crate) connections: Gauge,
    /// How long connections were held before they reached a proxy, in seconds.
    pub(crate) held: Histogram,
    /// The number of connections rejected by a connection limit.
    pub(crate) refused: Counter,
    /// The number of connections whose cache did not wake in time.
    pub(crate) late: Counter,
}

impl Default for DoormanMetrics {
    fn default() -> Self {
        let mut registry = Registry::default();
        let own = registry.sub_registry_with_prefix("infinicache_doorman");
        let connections = Gauge::default();
        let help = "Open client connections, including those forwarded to a proxy";
        own.register("connections", help, connections.clone());
        let held = Histogram::new(exponential_buckets(0.1, 2.0, 10));
        let help = "Time from the first command or request of a connection until it is forwarded to a proxy";
        own.register_with_unit("held", help, Unit::Seconds, held.clone());
        let refused = Counter::default();
        let help = "Connections rejected because a connection limit was reached";
        own.register("refused", help, refused.clone());
        let late = Counter::default();
        let help = "Connections whose cache did not wake in time";
        own.register("late", help, late.clone());
        Self {
            registry,
            connections,
            held,
            refused,
            late,
        }
    }
}

impl DoormanMetrics {
    /// Renders the metrics in the Prometheus text format.
    pub fn render(&self) -> String {
        exposition::text(&self.registry)
    }
}
