//! Compares the table of network flows in docs/reference/threat-model.md with the network policies. They must
//! allow every listed flow, and no other flow to or from the cache's pods.

use std::{collections::BTreeSet, fs};

use serde_json::Value;

use crate::{
    kustomize::{OVERLAYS, of_kind, one, overlay},
    policy::{Endpoint, Labels, Port, allows, is_restricted},
    repository,
};

/// Every port that a party listens on, and some unused ones.
const PORTS: [u64; 25] = [
    22, 53, 80, 443, 988, 5353, 6378, 6379, 6380, 6381, 6382, 6383, 6443, 8008, 8012, 8013, 8022,
    8080, 8081, 8112, 8443, 9000, 9090, 9091, 16443,
];

/// A sender or receiver, with the roles by which the table refers to it.
struct Party {
    name: &'static str,
    roles: Vec<&'static str>,
    endpoint: Endpoint,
}

fn is_ours(party: &Party) -> bool {
    ["proxy", "node"].contains(&party.name)
}

/// The names of a flow's source and destination, and its port.
type Flow = (&'static str, &'static str, Port);

fn labels(pairs: &[(&str, &str)]) -> Labels {
    pairs
        .iter()
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
        .collect()
}

fn read(labels: &Value) -> Labels {
    serde_json::from_value(labels.clone()).unwrap()
}

/// Returns all parties that matter for an overlay.
fn parties(all: &[Value], is_local: bool) -> Vec<Party> {
    let mut home = read(&one(all, "Namespace", "infinicache")["metadata"]["labels"]);
    home.insert("kubernetes.io/metadata.name".into(), "infinicache".into());
    let apps = labels(&[
        ("kubernetes.io/metadata.name", "apps"),
        ("infinicache.io/clients", "true"),
    ]);
    let of = |name: &str| labels(&[("kubernetes.io/metadata.name", name)]);
    let proxy =
        read(&one(all, "Deployment", "infinicache")["spec"]["template"]["metadata"]["labels"]);
    let node = of_kind(all, "serving.knative.dev/v1", "Service")[0];
    let node = read(&node["spec"]["template"]["metadata"]["labels"]);
    let direct = labels(&[("infinicache.io/client", "direct")]);

    let pod = |name, roles: &[&'static str], namespace: &Labels, labels: Labels| Party {
        name,
        roles: roles.to_vec(),
        endpoint: Endpoint {
            pod: Some((namespace.clone(), labels)),
            address: None,
        },
    };
    let app = |name: &str| labels(&[("app", name)]);
    let serving = of("knative-serving");
    let mut parties = vec![
        pod("proxy", &["proxy"], &home, proxy),
        pod("node", &["node"], &home, node),
        pod("pod of our namespace", &["client"], &home, Labels::new()),
        pod("client", &["client"], &apps, Labels::new()),
        pod(
            "direct client",
            &["client", "direct client"],
            &apps,
            direct.clone(),
        ),
        pod("pod elsewhere", &[], &of("elsewhere"), Labels::new()),
        pod(
            "pod elsewhere with the direct client label",
            &[],
            &of("elsewhere"),
            direct,
        ),
        pod(
            "ingress",
            &["ingress"],
            &of("kourier-system"),
            app("3scale-kourier-gateway"),
        ),
        pod(
            "ingress of the Knative Operator",
            &["ingress"],
            &serving,
            app("3scale-kourier-gateway"),
        ),
        pod(
            "ingress controller",
            &[],
            &serving,
            app("net-kourier-controller"),
        ),
        pod("activator", &["activator"], &serving, app("activator")),
        pod("autoscaler", &["autoscaler"], &serving, app("autoscaler")),
        pod(
            "prometheus",
            &["prometheus"],
            &of("monitoring"),
            labels(&[("app.kubernetes.io/name", "prometheus")]),
        ),
        pod(
            "other pod in the monitoring namespace",
            &[],
            &of("monitoring"),
            Labels::new(),
        ),
        pod(
            "DNS",
            &["DNS"],
            &of("kube-system"),
            labels(&[("k8s-app", "kube-dns")]),
        ),
        Party {
            name: "DNS of the host",
            roles: vec!["DNS"],
            endpoint: Endpoint {
                pod: None,
                address: Some("169.254.20.10"),
            },
        },
        Party {
            name: "API",
            roles: vec![],
            endpoint: Endpoint {
                pod: None,
                address: Some("10.0.0.1"),
            },
        },
    ];
    for (address, role) in [
        ("169.254.169.254", "cloud identity"),
        ("fd00:ec2::254", "cloud identity"),
        ("169.254.170.23", "cloud identity"),
        ("fd00:ec2::23", "cloud identity"),
        ("169.254.169.252", "GKE identity"),
    ] {
        parties.push(Party {
            name: address,
            roles: vec![role],
            endpoint: Endpoint {
                pod: None,
                address: Some(address),
            },
        });
    }
    let policies = of_kind(all, "networking.k8s.io/v1", "NetworkPolicy");
    for party in &mut parties {
        // The cache's own pods accept only the parties that the other rows name.
        if !is_ours(party) {
            party.roles.push("any address");
        }
        // In the local overlay, every pod without an egress policy is a client.
        let is_free = party.endpoint.pod.is_some() && !is_restricted(&policies, &party.endpoint);
        if is_local && is_free {
            party.roles.push("client");
        }
    }
    parties
}

/// Returns the source, destination and ports of each row of the table.
fn table() -> Vec<(String, String, Vec<Port>)> {
    let text = fs::read_to_string(repository("docs/reference/threat-model.md")).unwrap();
    let (_, rest) = text
        .split_once("| from | to | port | why |\n")
        .expect("the table of flows");
    let rows = rest
        .lines()
        .skip(1)
        .take_while(|line| line.starts_with('|'));
    rows.map(|row| {
        let cells: Vec<&str> = row.trim_matches('|').split('|').map(str::trim).collect();
        let ports = cells[2].split(", ").map(|port| {
            let (number, protocol) = port.split_once(' ').expect("a number and a protocol");
            let protocol = ["TCP", "UDP"].into_iter().find(|known| *known == protocol);
            Port {
                protocol: protocol.expect("TCP or UDP"),
                number: number.parse().unwrap(),
            }
        });
        (cells[0].to_owned(), cells[1].to_owned(), ports.collect())
    })
    .collect()
}

/// Returns the flows that the table lists, expanded to all parties with each role.
fn documented(parties: &[Party]) -> BTreeSet<Flow> {
    let mut flows = BTreeSet::new();
    for (from, to, ports) in table() {
        let with = |role: &str| -> Vec<&Party> {
            parties
                .iter()
                .filter(|party| party.roles.contains(&role))
                .collect()
        };
        assert!(
            !with(&from).is_empty() && !with(&to).is_empty(),
            "{from} to {to}"
        );
        for from in with(&from) {
            for to in with(&to) {
                flows.extend(ports.iter().map(|port| (from.name, to.name, *port)));
            }
        }
    }
    flows
}

/// Returns the flows that the policies allow to or from the cache's pods.
fn allowed(all: &[Value], parties: &[Party]) -> BTreeSet<Flow> {
    let policies = of_kind(all, "networking.k8s.io/v1", "NetworkPolicy");
    let mut flows = BTreeSet::new();
    for from in parties {
        for to in parties {
            if !is_ours(from) && !is_ours(to) {
                continue;
            }
            for protocol in ["TCP", "UDP"] {
                for number in PORTS {
                    let port = Port { protocol, number };
                    if allows(&policies, &from.endpoint, &to.endpoint, port) {
                        flows.insert((from.name, to.name, port));
                    }
                }
            }
        }
    }
    flows
}

#[test]
fn policies_allow_exactly_the_documented_flows() {
    for name in OVERLAYS {
        let all = overlay(name);
        let parties = parties(&all, name == "local");
        let (expected, allowed) = (documented(&parties), allowed(&all, &parties));
        let missing: Vec<_> = expected.difference(&allowed).collect();
        assert!(
            missing.is_empty(),
            "{name}: documented but not allowed: {missing:#?}"
        );
        let beyond: Vec<_> = allowed.difference(&expected).collect();
        assert!(
            beyond.is_empty(),
            "{name}: allowed but not documented: {beyond:#?}"
        );
    }
}

#[test]
fn every_policy_rule_is_needed() {
    let all = overlay("production");
    let parties = parties(&all, false);
    let expected = documented(&parties);
    for (index, policy) in all
        .iter()
        .enumerate()
        .filter(|(_, document)| document["kind"] == "NetworkPolicy")
    {
        for direction in ["ingress", "egress"] {
            for rule in 0..policy["spec"][direction].as_array().map_or(0, Vec::len) {
                let mut fewer = all.clone();
                fewer[index]["spec"][direction]
                    .as_array_mut()
                    .unwrap()
                    .remove(rule);
                let allowed = allowed(&fewer, &parties);
                assert!(
                    !expected.is_subset(&allowed),
                    "{direction} rule {rule} of {}",
                    policy["metadata"]["name"]
                );
            }
        }
    }
}
