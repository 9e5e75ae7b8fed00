//! `infinicache pool`: prints the state and memory usage of each node.

use std::{fmt::Write, time::Duration};

use anyhow::{Context, Result};
use clap::Args;
use infinicache_engine::Error;
use infinicache_remote::ProxySet;
use infinicache_wire::control::{
    ClassUsage, NodeState, NodeStatus, PoolStatus, ProxyRole, ProxyStatus,
};
use serde_json::{Value, json};

use crate::{
    connect::Servers,
    exit, human,
    table::{
        Align::{Left, Right},
        table,
    },
};

const EXAMPLES: &str = "  \
  infinicache pool
  infinicache pool --server cache-0:6378,cache-1:6378
  infinicache pool --json | jq '.[].nodes[].state'";

#[derive(Args)]
#[command(after_help = exit::help(EXAMPLES))]
pub struct Pool {
    /// Print JSON
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    servers: Servers,
}

/// The address of each server, with its pool status or the error from requesting it.
type Pools = [(String, Result<PoolStatus, Error>)];

impl Pool {
    pub fn run(self) -> Result<()> {
        let pool = async |proxies: &ProxySet| {
            let pools = proxies.pools().await;
            exit::print(&if self.json {
                json(&pools)
            } else {
                text(&pools)
            })?;
            pools.into_iter().try_for_each(|(_, view)| view.map(drop))?;
            Ok(())
        };
        let what = || format!("cannot get the pool status of {}", self.servers);
        self.servers.inspect(pool).with_context(what)
    }
}

fn json(pools: &Pools) -> String {
    let pool = |(server, view): &(String, Result<PoolStatus, Error>)| match view {
        Err(error) => json!({ "server": server, "error": exit::causes(error) }),
        Ok(view) => {
            let mut document = json!(view);
            document["server"] = json!(server);
            document
        }
    };
    let document: Value = pools.iter().map(pool).collect();
    format!("{document:#}\n")
}

fn text(pools: &Pools) -> String {
    let mut text = String::new();
    for (index, (server, view)) in pools.iter().enumerate() {
        let gap = if index > 0 { "\n" } else { "" };
        let pool = match view {
            Ok(view) => format!(
                "{server}, code {}+{}{}\n{}\n{}",
                view.data,
                view.parity,
                narrowing(view),
                proxies(view),
                classes(view)
            ),
            Err(error) => format!("{server}: {}\n", exit::causes(error)),
        };
        // Writing to a string cannot fail.
        let _ = write!(text, "{gap}{pool}");
    }
    text
}

/// Returns a remark if values cannot have the pool's code.
fn narrowing(view: &PoolStatus) -> &'static str {
    let nodes = view.nodes.iter().filter(|node| node.class.is_memory());
    if nodes.count() < usize::from(view.data) + usize::from(view.parity) {
        " at most; `stat` shows a value's code on these nodes"
    } else {
        ""
    }
}

/// Returns a table of the proxies and their roles, or an empty string if there are no replicas.
fn proxies(view: &PoolStatus) -> String {
    let row = |proxy: &ProxyStatus| {
        let mut role = proxy.role.as_str().to_owned();
        if proxy.role == ProxyRole::Leader {
            role += &format!(", epoch {}", view.epoch);
        }
        if proxy.is_draining {
            role += ", draining";
        }
        let counts = proxy.counts;
        let last = match counts.failovers {
            0 => "-".to_owned(),
            _ => format!("{}ms", counts.last_failover_ms),
        };
        [
            proxy.address.clone(),
            role,
            counts.failovers.to_string(),
            last,
            counts.waiting.to_string(),
            counts.repeated.to_string(),
            counts.in_doubt.to_string(),
        ]
    };
    if view.proxies.is_empty() {
        return String::new();
    }
    let rows: Vec<_> = view.proxies.iter().map(row).collect();
    let columns = [
        ("proxy", Left),
        ("role", Left),
        ("failovers", Right),
        ("last failover", Right),
        ("waiting", Right),
        ("repeated", Right),
        ("in doubt", Right),
    ];
    format!("\n{}", table(columns, &rows))
}

/// Returns one table of nodes per class.
fn classes(view: &PoolStatus) -> String {
    let classes = ClassUsage::of(&view.nodes);
    if classes.len() < 2 {
        return nodes(view);
    }
    let of_class = |ClassUsage { class, .. }| {
        let mut view = view.clone();
        view.nodes.retain(|node| node.class == class);
        format!("class {class}\n{}", nodes(&view))
    };
    classes
        .into_iter()
        .map(of_class)
        .collect::<Vec<_>>()
        .join("\n")
}

fn nodes(view: &PoolStatus) -> String {
    let row = |node: &NodeStatus| {
        // The capacity of a node that has never run may be unknown.
        let is_known = node.capacity > 0 || node.member.is_some();
        let of_process = |cell: String| if is_known { cell } else { "-".into() };
        [
            node.name.clone(),
            state(node),
            node.instance
                .map_or("-".into(), |instance| instance.to_string()),
            of_process(human::bytes(node.used)),
            of_process(human::bytes(node.capacity)),
            of_process(fill(node.filled(), node.capacity)),
            of_process(match node.max_chunks {
                Some(max) => format!("{} of {max}", node.chunks),
                None => node.chunks.to_string(),
            }),
            last_seen(node),
        ]
    };
    let columns = [
        ("node", Left),
        ("state", Left),
        ("instance", Left),
        ("used", Right),
        ("capacity", Right),
        ("fill", Right),
        ("chunks", Right),
        ("last seen", Right),
    ];
    let rows: Vec<_> = view.nodes.iter().map(row).collect();
    format!("{}\n{}\n", table(columns, &rows), summary(view))
}

/// Formats a share of a capacity, which shrinks below the used bytes if other files fill a disk.
fn fill(used: u64, capacity: u64) -> String {
    human::percent(used, capacity.max(used))
}

/// Formats the state of a node, such as `active, slow, resting` or `lost, wake refused`.
fn state(node: &NodeStatus) -> String {
    let mut state = format!("{}{}", node.state.as_str(), human::slow(node.slow));
    if node.resting {
        state += ", resting";
    }
    if let Some(failure) = node.wake_failure {
        state += ", wake ";
        state += &failure.as_str().replace('_', " ");
    }
    state
}

fn last_seen(node: &NodeStatus) -> String {
    let ago = |millis| format!("{} ago", human::time(Duration::from_millis(millis)));
    node.heard_ms.map_or("-".into(), ago)
}

/// Formats totals: `14 nodes: 12 active, 2 asleep; 1.20 GiB of 3.00 GiB used (40%), 24 chunks`.
fn summary(view: &PoolStatus) -> String {
    const STATES: [NodeState; 5] = [
        NodeState::Active,
        NodeState::Waking,
        NodeState::Draining,
        NodeState::Asleep,
        NodeState::Lost,
    ];
    let count = |state: NodeState| {
        let count = view.nodes.iter().filter(|node| node.state == state).count();
        (count > 0).then(|| format!("{count} {}", state.as_str()))
    };
    let states: Vec<String> = STATES.into_iter().filter_map(count).collect();
    let sum = |of: fn(&NodeStatus) -> u64| view.nodes.iter().map(of).sum::<u64>();
    let (used, capacity) = (sum(|node| node.used), sum(|node| node.capacity));
    format!(
        "{} nodes: {}; {} of {} used ({}), {} chunks",
        view.nodes.len(),
        states.join(", "),
        human::bytes(used),
        human::bytes(capacity),
        fill(sum(NodeStatus::filled), capacity),
        sum(|node| node.chunks),
    )
}

#[cfg(test)]
mod tests {
    use infinicache_wire::{InstanceId, MemberId, control::WakeFailure};

    use super::*;

    fn node(number: u32, state: NodeState) -> NodeStatus {
        let is_up = state == NodeState::Active;
        NodeStatus {
            class: Default::default(),
            name: format!("node-{number}"),
            state,
            member: is_up.then_some(MemberId(number)),
            instance: is_up.then_some(InstanceId(number.into())),
            host: String::new(),
            zone: String::new(),
            capacity: if is_up { 256 << 20 } else { 0 },
            used: if is_up { 64 << 20 } else { 0 },
            chunks: if is_up { 3 } else { 0 },
            max_chunks: None,
            heard_ms: is_up.then_some(120),
            slow: number == 1,
            resting: is_up && number == 0,
            wake_failure: (state == NodeState::Lost).then_some(WakeFailure::NeverDialled),
        }
    }

    fn proxy(address: &str, role: ProxyRole) -> ProxyStatus {
        ProxyStatus {
            address: address.into(),
            role,
            is_draining: role == ProxyRole::Follower,
            id: None,
            redis_port: None,
            tls_port: None,
            counts: infinicache_wire::control::FailoverCounts {
                failovers: u64::from(role == ProxyRole::Leader),
                last_failover_ms: 2040,
                waiting: 3,
                repeated: 4,
                in_doubt: 5,
            },
        }
    }

    fn pools() -> Vec<(String, Result<PoolStatus, Error>)> {
        let nodes = vec![
            node(0, NodeState::Active),
            node(1, NodeState::Active),
            node(2, NodeState::Asleep),
            node(3, NodeState::Lost),
        ];
        let view = PoolStatus {
            epoch: 1,
            data: 2,
            parity: 1,
            max_object_bytes: 1 << 30,
            nodes,
            proxies: vec![
                proxy("10.0.0.7:6383", ProxyRole::Leader),
                proxy("10.0.0.8:6383", ProxyRole::Follower),
            ],
        };
        vec![
            ("a:1".into(), Ok(view)),
            ("b:2".into(), Err(Error::Unreachable("b:2: gone".into()))),
        ]
    }

    #[test]
    fn node_at_its_limit_on_chunks_shows_as_full() {
        let (_, view) = pools().remove(0);
        let mut view = view.unwrap();
        view.nodes.truncate(1);
        view.nodes[0].max_chunks = Some(3);
        let text = nodes(&view);
        assert!(text.contains("100%  3 of 3"), "{text}");
        assert!(text.contains("used (100%), 3 chunks"), "{text}");
    }

    #[test]
    fn text_has_tables_and_totals_per_server() {
        let expected = "\
a:1, code 2+1

proxy          role                failovers  last failover  waiting  repeated  in doubt
10.0.0.7:6383  leader, epoch 1             1     2040ms        3         4         5
10.0.0.8:6383  follower, draining          0          -        3         4         5

node    state                     instance              used    capacity  fill  chunks      last seen
node-0  active, resting           0000000000000000  64.00 MiB  256.00 MiB   25%       3  120ms ago
node-1  active, slow              0000000000000001  64.00 MiB  256.00 MiB   25%       3  120ms ago
node-2  asleep                    -                         -           -     -       -          -
node-3  lost, wake never dialled  -                         -           -     -       -          -

4 nodes: 2 active, 1 asleep, 1 lost; 128.00 MiB of 512.00 MiB used (25%), 6 chunks

b:2: unreachable: b:2: gone
";
        let squeeze = |text: &str| {
            let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
            text.lines().map(words).collect::<Vec<_>>()
        };
        assert_eq!(squeeze(&text(&pools())), squeeze(expected));
    }

    #[test]
    fn json_is_an_array_of_pools() {
        let document: Value = serde_json::from_str(&json(&pools())).unwrap();
        assert_eq!(document[0]["server"], "a:1");
        assert_eq!(document[0]["nodes"][2]["state"], "asleep");
        assert_eq!(document[0]["nodes"][1]["used"], 64 << 20);
        assert_eq!(document[1]["error"], "unreachable: b:2: gone");
    }
}
