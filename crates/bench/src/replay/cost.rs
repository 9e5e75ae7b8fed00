//! Estimates memory cost as provisioned bytes multiplied by seconds.
//!
//! Nodes cost memory while they are awake, whether or not they are full. The baseline is Redis with
//! one replica: two processes that always run, each sized for the peak amount of data.

use serde::Serialize;

const GIB: f64 = (1_u64 << 30) as f64;

/// The node uptime that a proxy reports.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct NodeTime {
    /// Seconds that nodes were awake, summed over all nodes.
    pub awake: f64,
    /// The value that `awake` would have if every node were always awake.
    pub always_on: f64,
    /// Node memory in bytes, multiplied by the seconds awake.
    pub memory: f64,
}

impl NodeTime {
    /// Parses a proxy's metrics. Returns `None` if a required metric is missing.
    pub fn read(metrics: &str) -> Option<Self> {
        Some(Self {
            awake: samples(metrics, "infinicache_proxy_node_seconds_total").next()?,
            always_on: samples(metrics, "infinicache_proxy_node_always_on_seconds_total").next()?,
            memory: samples(metrics, "infinicache_proxy_node_memory_byte_seconds_total").next()?,
        })
    }

    /// Returns the increase since `before`, or `None` if the proxy's counters were reset.
    pub fn since(self, before: Self) -> Option<Self> {
        let (awake, always_on) = (self.awake - before.awake, self.always_on - before.always_on);
        (awake >= 0.0 && always_on >= 0.0).then_some(Self {
            awake,
            always_on,
            memory: self.memory - before.memory,
        })
    }
}

/// Returns the samples of the metric `name`, from text in the OpenMetrics format.
fn samples<'a>(metrics: &'a str, name: &'a str) -> impl Iterator<Item = f64> + 'a {
    metrics.lines().filter_map(move |line| {
        let rest = line.strip_prefix(name)?;
        let value = match rest.strip_prefix('{') {
            Some(labels) => labels.rsplit_once("} ")?.1,
            None => rest.strip_prefix(' ')?,
        };
        let value: f64 = value.split(' ').next()?.parse().ok()?;
        value.is_finite().then_some(value)
    })
}

/// The cost of a replay. Memory costs are in GiB-seconds.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Cost {
    /// Seconds that nodes were awake.
    pub node_seconds: Option<f64>,
    /// The value that `node_seconds` would have if all nodes were always awake.
    pub always_on_node_seconds: Option<f64>,
    /// Memory cost of the nodes while they were awake.
    pub nodes: Option<f64>,
    /// Memory cost of the data alone, without parity or copies.
    pub held: f64,
    /// Memory cost of Redis with one replica, each sized for the peak amount of data.
    pub redis_with_replica: f64,
}

impl Cost {
    /// Computes the cost of a replay that took `seconds` and held at most `peak` bytes.
    pub fn new(nodes: Option<NodeTime>, byte_seconds: f64, peak: u64, seconds: f64) -> Self {
        Self {
            node_seconds: nodes.map(|nodes| nodes.awake),
            always_on_node_seconds: nodes.map(|nodes| nodes.always_on),
            nodes: nodes.map(|nodes| nodes.memory / GIB),
            held: byte_seconds / GIB,
            redis_with_replica: 2.0 * peak as f64 * seconds / GIB,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const METRICS: &str = "\
# TYPE infinicache_proxy_node_seconds counter
infinicache_proxy_node_seconds_total 12.5
infinicache_proxy_node_always_on_seconds_total 140 # {} 1
infinicache_proxy_node_memory_byte_seconds_total_other 7
infinicache_proxy_node_memory_byte_seconds_total{pod=\"a } \"} 200
# EOF
";

    #[test]
    fn node_time_is_parsed_from_metrics() {
        let time = NodeTime::read(METRICS).unwrap();
        assert_eq!(
            time,
            NodeTime {
                awake: 12.5,
                always_on: 140.0,
                memory: 200.0
            }
        );
        assert_eq!(NodeTime::read(""), None);
        assert_eq!(
            NodeTime::read("infinicache_proxy_node_seconds_total x"),
            None
        );
    }

    #[test]
    fn cost_uses_the_counter_increase() {
        let time = |awake, always_on, memory| NodeTime {
            awake,
            always_on,
            memory,
        };
        let passed = time(15.0, 200.0, 10.0 * GIB)
            .since(time(5.0, 60.0, 0.0))
            .unwrap();
        assert_eq!(passed, time(10.0, 140.0, 10.0 * GIB));
        // A restarted proxy counts from 0.
        assert_eq!(time(1.0, 1.0, 0.0).since(time(5.0, 60.0, 0.0)), None);
        let cost = Cost::new(Some(passed), GIB, 3 << 30, 10.0);
        assert_eq!(
            (cost.nodes, cost.held, cost.redis_with_replica),
            (Some(10.0), 1.0, 60.0)
        );
        assert_eq!(Cost::new(None, 0.0, 0, 1.0).nodes, None);
    }
}
