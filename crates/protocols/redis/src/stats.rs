//! Statistics of the Redis port: Prometheus metrics, `INFO`, `SLOWLOG` and `LATENCY`, and the idle
//! timer for hibernation.

pub(crate) mod info;
pub(crate) mod last_use;
pub(crate) mod latency;
pub(crate) mod metrics;
pub(crate) mod observer;
pub(crate) mod record;
pub(crate) mod slow_log;
pub(crate) mod statistics;
