//! Evaluates network policies as Kubernetes defines them.
//!
//! Both sides must allow a connection: the Egress policies that select the source pod, and the
//! Ingress policies that select the destination pod. A pod that no policy selects for a direction
//! is unrestricted in that direction. Address ranges also match pods, as in some network plugins.

use std::{collections::BTreeMap, net::IpAddr};

use serde_json::Value;

/// Kubernetes labels.
pub(crate) type Labels = BTreeMap<String, String>;

/// The source or destination of a connection.
#[derive(Clone, Debug)]
pub(crate) struct Endpoint {
    /// The labels of its namespace and its own labels, or `None` if it is not a pod.
    pub(crate) pod: Option<(Labels, Labels)>,
    /// Its IP address, if policies may refer to it.
    pub(crate) address: Option<&'static str>,
}

/// Returns a pod with these labels.
pub(crate) fn pod(namespace: &str, labels: Value) -> Endpoint {
    let namespace = Labels::from([("kubernetes.io/metadata.name".into(), namespace.into())]);
    Endpoint {
        pod: Some((namespace, serde_json::from_value(labels).unwrap())),
        address: None,
    }
}

/// A destination port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Port {
    pub(crate) protocol: &'static str,
    pub(crate) number: u64,
}

#[derive(Clone, Copy)]
enum Direction {
    Ingress,
    Egress,
}

/// Returns whether `from` can connect to `to`.
pub(crate) fn allows(policies: &[&Value], from: &Endpoint, to: &Endpoint, port: Port) -> bool {
    passes(policies, Direction::Egress, from, to, port)
        && passes(policies, Direction::Ingress, to, from, port)
}

/// Returns whether any policy restricts the egress of `pod`.
pub(crate) fn is_restricted(policies: &[&Value], pod: &Endpoint) -> bool {
    policies
        .iter()
        .any(|policy| governs(policy, Direction::Egress, pod))
}

/// Returns whether the policies that select `ours` allow traffic with `theirs` in `direction`.
fn passes(
    policies: &[&Value],
    direction: Direction,
    ours: &Endpoint,
    theirs: &Endpoint,
    port: Port,
) -> bool {
    let mut governing = policies
        .iter()
        .filter(|policy| governs(policy, direction, ours))
        .peekable();
    if governing.peek().is_none() {
        return true;
    }
    let (rules, peers) = match direction {
        Direction::Ingress => ("ingress", "from"),
        Direction::Egress => ("egress", "to"),
    };
    governing.any(|policy| {
        let rules = policy["spec"][rules].as_array();
        rules.into_iter().flatten().any(|rule| {
            let home = policy["metadata"]["namespace"]
                .as_str()
                .expect("policies have a namespace");
            let peer = |peer: &Value| is_peer(peer, home, theirs);
            any(&rule[peers], peer) && any(&rule["ports"], |allowed| is_port(allowed, port))
        })
    })
}

/// Returns whether an item of `list` passes `test`. An absent list allows everything.
fn any(list: &Value, test: impl Fn(&Value) -> bool) -> bool {
    list.as_array().is_none_or(|list| list.iter().any(test))
}

fn governs(policy: &Value, direction: Direction, endpoint: &Endpoint) -> bool {
    let name = match direction {
        Direction::Ingress => "Ingress",
        Direction::Egress => "Egress",
    };
    let types = policy["spec"]["policyTypes"]
        .as_array()
        .expect("policies name their types");
    let Some((namespace, labels)) = &endpoint.pod else {
        return false;
    };
    types.iter().any(|kind| kind == name)
        && policy["metadata"]["namespace"] == namespace["kubernetes.io/metadata.name"]
        && selects(&policy["spec"]["podSelector"], labels)
}

fn is_peer(peer: &Value, home: &str, endpoint: &Endpoint) -> bool {
    if let Some(range) = peer["ipBlock"]["cidr"].as_str() {
        let is_any = range == "0.0.0.0/0" || range == "::/0";
        return is_any || endpoint.address.is_some_and(|it| contains(range, it));
    }
    let Some((namespace, labels)) = &endpoint.pod else {
        return false;
    };
    let in_namespace = match &peer["namespaceSelector"] {
        Value::Null => namespace["kubernetes.io/metadata.name"] == home,
        selector => selects(selector, namespace),
    };
    in_namespace && (peer["podSelector"].is_null() || selects(&peer["podSelector"], labels))
}

fn contains(range: &str, address: &str) -> bool {
    let (network, length) = range.split_once('/').unwrap();
    let prefix = |text: &str| {
        let (bits, width) = match text.parse().unwrap() {
            IpAddr::V4(address) => (address.to_bits().into(), 32),
            IpAddr::V6(address) => (address.to_bits(), 128),
        };
        (
            width,
            u32::checked_sub(width, length.parse().unwrap()).map(|rest| bits >> rest),
        )
    };
    prefix(network) == prefix(address)
}

fn selects(selector: &Value, labels: &Labels) -> bool {
    for expression in selector["matchExpressions"]
        .as_array()
        .into_iter()
        .flatten()
    {
        assert_eq!(
            expression["operator"], "DoesNotExist",
            "no other is supported"
        );
        if labels.contains_key(expression["key"].as_str().unwrap()) {
            return false;
        }
    }
    let wanted = selector["matchLabels"].as_object();
    wanted
        .into_iter()
        .flatten()
        .all(|(key, value)| labels.get(key).is_some_and(|label| value == label))
}

fn is_port(allowed: &Value, port: Port) -> bool {
    allowed["protocol"] == port.protocol && allowed["port"] == port.number
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const PORT: Port = Port {
        protocol: "TCP",
        number: 80,
    };

    fn pod(namespace: &str, label: &str) -> Endpoint {
        let labels = |key: &str, value: &str| Labels::from([(key.into(), value.into())]);
        let of_namespace = labels("kubernetes.io/metadata.name", namespace);
        Endpoint {
            pod: Some((of_namespace, labels("is", label))),
            address: None,
        }
    }

    fn policy(types: &[&str], rules: Value) -> Value {
        let mut policy = json!({
            "metadata": { "namespace": "n" },
            "spec": { "podSelector": { "matchLabels": { "is": "a" } }, "policyTypes": types },
        });
        policy["spec"]
            .as_object_mut()
            .unwrap()
            .append(&mut rules.as_object().unwrap().clone());
        policy
    }

    #[test]
    fn unselected_pod_is_unrestricted() {
        let none = policy(&["Ingress"], json!({ "ingress": [] }));
        assert!(allows(&[&none], &pod("n", "a"), &pod("n", "b"), PORT));
        assert!(!allows(&[&none], &pod("n", "b"), &pod("n", "a"), PORT));
        assert!(
            allows(&[&none], &pod("n", "b"), &pod("m", "a"), PORT),
            "a policy applies only in its own namespace"
        );
    }

    #[test]
    fn pod_selector_matches_only_its_namespace() {
        let b = json!({ "podSelector": { "matchLabels": { "is": "b" } } });
        let ports = json!([{ "protocol": "TCP", "port": 80 }]);
        let policy = policy(
            &["Ingress"],
            json!({ "ingress": [{ "from": [b], "ports": ports }] }),
        );
        assert!(allows(&[&policy], &pod("n", "b"), &pod("n", "a"), PORT));
        assert!(!allows(&[&policy], &pod("m", "b"), &pod("n", "a"), PORT));
        let other = Port { number: 81, ..PORT };
        assert!(!allows(&[&policy], &pod("n", "b"), &pod("n", "a"), other));
    }

    #[test]
    fn both_sides_must_allow_and_policies_add_up() {
        let everything = policy(
            &["Ingress", "Egress"],
            json!({ "ingress": [{}], "egress": [] }),
        );
        assert!(allows(&[&everything], &pod("n", "b"), &pod("n", "a"), PORT));
        assert!(!allows(
            &[&everything],
            &pod("n", "a"),
            &pod("n", "b"),
            PORT
        ));
        let more = policy(&["Egress"], json!({ "egress": [{}] }));
        assert!(allows(
            &[&everything, &more],
            &pod("n", "a"),
            &pod("n", "b"),
            PORT
        ));
    }
}
