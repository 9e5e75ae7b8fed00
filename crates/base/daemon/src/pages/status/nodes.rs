//! The nodes on the status page, grouped by host.

use std::collections::BTreeMap;

use infinicache_wire::control::{NodeState, NodeStatus};

use crate::{pages::html::escape, units::format_size};

/// With more nodes than this, a host shows its own only if one of them needs attention.
const MAX_EXPANDED: usize = 32;

pub(super) fn render(nodes: &[NodeStatus]) -> String {
    let mut hosts = BTreeMap::<_, Vec<_>>::new();
    for node in nodes {
        hosts
            .entry(format!("{} {}", node.host, node.zone))
            .or_default()
            .push(node);
    }
    let mut hosts = Vec::from_iter(hosts);
    hosts.sort_by_key(|(name, nodes)| (!nodes.iter().any(needs_attention), name.trim().is_empty()));
    let list = String::from_iter(
        hosts
            .iter()
            .map(|(name, own)| host(name.trim(), own, nodes.len() <= MAX_EXPANDED)),
    );
    let awake = nodes.iter().filter(|node| node.member.is_some()).count();
    format!(
        "<p>{awake} of {} awake. Nodes without data sleep.</p><div class=\"hosts\">{list}</div>",
        nodes.len()
    )
}

fn needs_attention(node: &&NodeStatus) -> bool {
    node.slow
        || node.wake_failure.is_some()
        || matches!(node.state, NodeState::Draining | NodeState::Lost)
}

fn host(name: &str, nodes: &[&NodeStatus], is_expanded: bool) -> String {
    let awake = nodes.iter().filter(|node| node.member.is_some()).count();
    let name = escape(match name {
        "" if awake == 0 => "no host while asleep",
        "" => "unknown host",
        name => name,
    });
    let attributes = if nodes.iter().any(needs_attention) {
        " open class=\"warn\""
    } else if is_expanded {
        " open"
    } else {
        ""
    };
    let used = format_size(nodes.iter().map(|node| node.used).sum());
    let list = String::from_iter(nodes.iter().copied().map(node));
    format!(
        "<details{attributes}><summary>{name} <small>{awake}/{}, {used}</small></summary><ul>{list}</ul></details>",
        nodes.len()
    )
}

fn node(node: &NodeStatus) -> String {
    let NodeStatus {
        used,
        capacity,
        chunks,
        ..
    } = *node;
    let filled = node.filled();
    let name = escape(&node.name);
    let state = node.state.as_str();
    let class = if node.class.is_memory() {
        String::new()
    } else {
        escape(&String::from(node.class))
    };
    let problem = match node.wake_failure {
        Some(reason) => format!(", wake failed: {}", reason.as_str()),
        None if node.slow => ", slow".into(),
        None => String::new(),
    };
    format!(
        "<li class=\"{state}\"><b>{name}</b> <span>{state}{problem}</span> \
         <progress value=\"{filled}\" max=\"{capacity}\"></progress> \
         <small>{}, chunks: {chunks}</small> <small>{class}</small></li>",
        format_size(used)
    )
}

#[cfg(test)]
mod tests {
    use infinicache_wire::NodeClass;

    use super::*;

    #[test]
    fn large_pool_expands_only_hosts_with_problems() {
        let node = |number: usize| NodeStatus {
            name: format!("n{number}"),
            class: NodeClass::Memory,
            state: NodeState::Active,
            member: None,
            instance: None,
            host: format!("<{}>", number / 2),
            zone: String::new(),
            capacity: 2,
            used: 1,
            chunks: 1,
            max_chunks: None,
            heard_ms: None,
            slow: number == 99,
            resting: false,
            wake_failure: None,
        };
        let page = render(&Vec::from_iter((0..128).map(node)));
        assert_eq!(page.matches("<details").count(), 64);
        assert_eq!(page.matches(" open").count(), 1);
        assert!(
            page.split("<details")
                .nth(1)
                .unwrap()
                .contains("&lt;49&gt;"),
            "{page}"
        );
    }
}
