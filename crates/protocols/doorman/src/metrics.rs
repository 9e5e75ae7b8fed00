//! What became of those who came, for operators.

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
    /// Connections that are there.
    pub(crate) connections: Gauge,
    /// How long those were held that were joined to a proxy, in seconds.
    pub(crate) held: Histogram,
    /// Connections for which there was no room.
    pub(crate) refused: Counter,
    /// Connections whose cache did not wake in time.
    pub(crate) late: Counter,
}

impl Default for DoormanMetrics {
    fn default() -> Self {
        let mut registry = Registry::default();
        let own = registry.sub_registry_with_prefix("infinicache_doorman");
        let connections = Gauge::default();
        let help = "Connections to caches that sleep, or did";
        own.register("connections", help, connections.clone());
        let held = Histogram::new(exponential_buckets(0.1, 2.0, 10));
        let help = "From the first command of a connection until a proxy has it";
        own.register_with_unit("held", help, Unit::Seconds, held.clone());
        let refused = Counter::default();
        let help = "Connections for which there was no room";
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
    /// All of them, as Prometheus reads them.
    pub fn render(&self) -> String {
        exposition::text(&self.registry)
    }
}
