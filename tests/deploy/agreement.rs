//! Checks that the manifests agree with each other on names, ports, durations and sizes.

use std::time::Duration;

use clap::{Args, Command};
use infinicache_daemon::{ByteSize, parse_duration};
use infinicache_node::config::capacity_within;
use serde_json::Value;

use crate::{
    footprint::bytes,
    kustomize::{OVERLAYS, of_kind, one, overlay},
};

fn node(all: &[Value]) -> &Value {
    &of_kind(all, "serving.knative.dev/v1", "Service")[0]["spec"]["template"]
}

fn proxy(all: &[Value]) -> &Value {
    &one(all, "Deployment", "infinicache")["spec"]["template"]
}

/// Returns the value of one of the proxy's environment variables.
fn proxy_variable<'a>(all: &'a [Value], name: &str) -> &'a str {
    let value = &one(all, "ConfigMap", "infinicache")["data"][name];
    value.as_str().unwrap_or_else(|| panic!("{name}"))
}

/// Returns the value of one of a node's environment variables.
fn node_variable<'a>(all: &'a [Value], name: &str) -> &'a str {
    let variables = node(all)["spec"]["containers"][0]["env"]
        .as_array()
        .unwrap();
    let variable = variables.iter().find(|variable| variable["name"] == name);
    variable.unwrap_or_else(|| panic!("{name}"))["value"]
        .as_str()
        .unwrap()
}

fn time(text: &str) -> Duration {
    parse_duration(text).unwrap()
}

fn size(text: &str) -> u64 {
    text.parse::<ByteSize>().unwrap().0
}

fn port(address: &str) -> u64 {
    address.rsplit_once(':').unwrap().1.parse().unwrap()
}

#[test]
fn proxy_idle_window_matches_knative_window() {
    for name in OVERLAYS {
        let all = overlay(name);
        let window = &node(&all)["metadata"]["annotations"]["autoscaling.knative.dev/window"];
        let known = proxy_variable(&all, "INFINICACHE_NODE_IDLE_WINDOW");
        assert_eq!(time(known), time(window.as_str().unwrap()));
    }
}

#[test]
fn nodes_outlive_a_ten_minute_proxy_outage() {
    for name in OVERLAYS {
        let all = overlay(name);
        let annotation = |name: &str| {
            let annotations = &node(&all)["metadata"]["annotations"];
            time(
                annotations[format!("autoscaling.knative.dev/{name}")]
                    .as_str()
                    .unwrap(),
            )
        };
        // Worst case: the proxy dies just before a wake, a third of the window after the last one.
        let left = annotation("window") * 2 / 3 + annotation("scale-to-zero-pod-retention-period");
        assert!(left > Duration::from_mins(10), "{left:?}");
    }
}

#[test]
fn assumed_node_memory_matches_the_limit() {
    for name in OVERLAYS {
        let all = overlay(name);
        let limit = &node(&all)["spec"]["containers"][0]["resources"]["limits"]["memory"];
        let capacity = capacity_within(bytes(limit.as_str().unwrap()).unwrap());
        assert_eq!(
            size(proxy_variable(&all, "INFINICACHE_NODE_MEMORY")),
            capacity
        );
    }
}

#[test]
fn buffers_take_at_most_half_of_proxy_memory() {
    for name in ["../k8s"].into_iter().chain(OVERLAYS) {
        let all = overlay(name);
        let limit = &proxy(&all)["spec"]["containers"][0]["resources"]["limits"]["memory"];
        let buffers = size(proxy_variable(&all, "INFINICACHE_BUFFER_BYTES"));
        // S3 and the mirrors have buffers of their own, half as large.
        assert!((buffers + buffers / 2) * 2 <= bytes(limit.as_str().unwrap()).unwrap());
    }
}

#[test]
fn pool_has_two_nodes_more_than_the_code_width() {
    for name in OVERLAYS {
        let all = overlay(name);
        let count = |name| proxy_variable(&all, name).parse::<usize>().unwrap();
        let width = count("INFINICACHE_DATA") + count("INFINICACHE_PARITY");
        assert!(of_kind(&all, "serving.knative.dev/v1", "Service").len() >= width + 2);
    }
}

#[test]
fn node_drain_fits_the_grace_period() {
    for name in OVERLAYS {
        let all = overlay(name);
        let grace = node(&all)["spec"]["timeoutSeconds"].as_u64().unwrap();
        let drain = time(node_variable(&all, "INFINICACHE_DRAIN")).as_secs();
        // SIGTERM arrives 30 s after the pod is deleted.
        assert!(
            30 + drain < grace && grace < 30 + drain + 30,
            "{drain} of {grace}"
        );
    }
}

#[test]
fn services_and_probes_match_the_proxy_ports() {
    for name in OVERLAYS {
        let all = overlay(name);
        let labels = proxy(&all)["metadata"]["labels"].as_object().unwrap();
        let ports = proxy(&all)["spec"]["containers"][0]["ports"]
            .as_array()
            .unwrap();
        let listens = |name: &str| {
            let port = ports.iter().find(|port| port["name"] == name).unwrap();
            port["containerPort"].as_u64().unwrap()
        };
        for (service, expected) in [
            (
                "infinicache",
                &[
                    ("redis", "INFINICACHE_LISTEN"),
                    ("admin", "INFINICACHE_ADMIN_LISTEN"),
                ][..],
            ),
            (
                "infinicache-nodes",
                &[
                    ("nodes", "INFINICACHE_NODE_LISTEN"),
                    ("peers", "INFINICACHE_PEER_LISTEN"),
                ],
            ),
        ] {
            let found = of_kind(&all, "v1", "Service");
            let spec = &found
                .iter()
                .find(|found| found["metadata"]["name"] == service)
                .unwrap()["spec"];
            let selector = spec["selector"].as_object().unwrap();
            assert!(
                selector
                    .iter()
                    .all(|(key, value)| labels.get(key) == Some(value))
            );
            let offered: Vec<&str> = spec["ports"]
                .as_array()
                .unwrap()
                .iter()
                .map(|port| port["targetPort"].as_str().unwrap())
                .collect();
            assert_eq!(
                offered,
                expected.iter().map(|(port, _)| *port).collect::<Vec<_>>()
            );
            for (port_name, variable) in expected {
                assert_eq!(port(proxy_variable(&all, variable)), listens(port_name));
            }
            let is_early = spec["publishNotReadyAddresses"] == true && spec["clusterIP"] == "None";
            assert_eq!(is_early, service == "infinicache-nodes");
        }
        let arguments = proxy(&all)["spec"]["containers"][0]["args"]
            .as_array()
            .unwrap();
        let (nodes, peers) = (listens("nodes"), listens("peers"));
        let by_name = "infinicache-nodes.$(POD_NAMESPACE).svc";
        for expected in [
            format!("--advertise=$(POD_IP):{nodes},{by_name}:{nodes}"),
            format!("--peers={by_name}:{peers}"),
        ] {
            assert!(arguments.iter().any(|argument| *argument == *expected));
        }
        // All probes use the admin port.
        let probes = ["startupProbe", "readinessProbe", "livenessProbe"];
        let container = &proxy(&all)["spec"]["containers"][0];
        assert!(
            probes
                .iter()
                .all(|probe| container[probe]["httpGet"]["port"] == "admin")
        );
    }
}

#[test]
fn prometheus_scrapes_the_proxy_but_no_node() {
    for name in OVERLAYS {
        let all = overlay(name);
        let metadata = &proxy(&all)["metadata"];
        let annotation = |key: &str| &metadata["annotations"][format!("prometheus.io/{key}")];
        assert_eq!(annotation("scrape"), "true");
        assert_eq!(annotation("path"), "/metrics");
        let admin = port(proxy_variable(&all, "INFINICACHE_ADMIN_LISTEN"));
        assert_eq!(annotation("port"), &admin.to_string());
        let annotations = node(&all)["metadata"]["annotations"].as_object().unwrap();
        assert!(
            !annotations
                .keys()
                .any(|key| key.starts_with("prometheus.io/"))
        );
    }
}

#[test]
fn rollout_starts_a_proxy_before_stopping_one() {
    for name in OVERLAYS {
        let all = overlay(name);
        let proxy = &one(&all, "Deployment", "infinicache")["spec"];
        assert_eq!(proxy["strategy"]["type"], "RollingUpdate");
        assert_eq!(proxy["strategy"]["rollingUpdate"]["maxUnavailable"], 0);
    }
}

#[test]
fn autoscaler_targets_the_proxy_deployment() {
    let all = overlay("production");
    let scaler = &of_kind(&all, "autoscaling/v2", "HorizontalPodAutoscaler")[0]["spec"];
    let target = &scaler["scaleTargetRef"];
    let deployment = one(&all, target["kind"].as_str().unwrap(), "infinicache");
    assert_eq!(target["name"], deployment["metadata"]["name"]);
    assert_eq!(scaler["minReplicas"], 2);
    // Each apply would reset the count and remove the proxies that the autoscaler added.
    assert_eq!(deployment["spec"].get("replicas"), None);
    let container = &deployment["spec"]["template"]["spec"]["containers"][0];
    assert!(container["resources"]["requests"]["cpu"].is_string());
}

#[test]
fn selector_matches_nodes_but_not_the_proxy() {
    for name in OVERLAYS {
        let all = overlay(name);
        let arguments = proxy(&all)["spec"]["containers"][0]["args"]
            .as_array()
            .unwrap();
        let selector = arguments
            .iter()
            .find_map(|argument| argument.as_str()?.strip_prefix("--selector="));
        let (key, value) = selector.unwrap().split_once('=').unwrap();
        assert_eq!(proxy(&all)["metadata"]["labels"][key], Value::Null);
        for service in of_kind(&all, "serving.knative.dev/v1", "Service") {
            assert_eq!(service["metadata"]["labels"][key], value);
            assert_eq!(
                service["spec"]["template"]["metadata"]["labels"][key], value,
                "pods need the label too"
            );
        }
    }
}

#[test]
fn secret_paths_match_the_mounts() {
    for name in OVERLAYS {
        let all = overlay(name);
        let (node, proxy) = (&node(&all)["spec"], &proxy(&all)["spec"]);
        for (spec, file) in [
            (node, node_variable(&all, "INFINICACHE_SECRET_FILE")),
            (proxy, proxy_variable(&all, "INFINICACHE_SECRET_FILE")),
        ] {
            let mount = &spec["containers"][0]["volumeMounts"][0];
            assert_eq!(
                file,
                format!("{}/pool-secret", mount["mountPath"].as_str().unwrap())
            );
            assert_eq!(mount["name"], spec["volumes"][0]["name"]);
        }
    }
}

/// Returns the environment variables that a program reads.
fn variables<Config: Args>() -> Vec<String> {
    let command = Config::augment_args(Command::new("program"));
    let names = command
        .get_arguments()
        .filter_map(|argument| argument.get_env());
    // The logging variables have no flags.
    let logging = ["INFINICACHE_LOG", "INFINICACHE_LOG_FORMAT"].map(str::to_owned);
    names
        .map(|name| name.to_str().unwrap().to_owned())
        .chain(logging)
        .collect()
}

#[test]
fn proxy_and_node_know_all_their_variables() {
    for name in OVERLAYS {
        let all = overlay(name);
        let known = variables::<infinicache_proxy::replica::ReplicaOptions>();
        let given = one(&all, "ConfigMap", "infinicache")["data"]
            .as_object()
            .unwrap();
        for variable in given.keys() {
            assert!(known.contains(variable), "{variable}");
        }
        let known = variables::<infinicache_node::Config>();
        for variable in node(&all)["spec"]["containers"][0]["env"]
            .as_array()
            .unwrap()
        {
            assert!(
                known.contains(&variable["name"].as_str().unwrap().to_owned()),
                "{variable}"
            );
        }
    }
}

#[test]
fn image_tags_match_the_crate_version() {
    for name in OVERLAYS {
        let all = overlay(name);
        for spec in [node(&all), proxy(&all)] {
            let image = spec["spec"]["containers"][0]["image"].as_str().unwrap();
            assert_eq!(
                image.rsplit_once(':').unwrap().1,
                env!("CARGO_PKG_VERSION"),
                "{image}"
            );
        }
    }
}

#[test]
fn budgets_allow_one_eviction_per_component() {
    for name in OVERLAYS {
        let all = overlay(name);
        let budgets = of_kind(&all, "policy/v1", "PodDisruptionBudget");
        for template in [node(&all), proxy(&all)] {
            let labels = template["metadata"]["labels"].as_object().unwrap();
            let matching: Vec<_> = budgets
                .iter()
                .filter(|budget| {
                    let selector = budget["spec"]["selector"]["matchLabels"]
                        .as_object()
                        .unwrap();
                    selector
                        .iter()
                        .all(|(key, value)| labels.get(key) == Some(value))
                })
                .collect();
            // Kubernetes refuses to evict a pod that two budgets select.
            assert_eq!(matching.len(), 1);
            assert_eq!(matching[0]["spec"]["maxUnavailable"], 1);
        }
    }
}

#[test]
fn proxy_accepts_its_arguments() {
    for name in OVERLAYS {
        let all = overlay(name);
        let arguments = proxy(&all)["spec"]["containers"][0]["args"]
            .as_array()
            .unwrap();
        let arguments = arguments.iter().map(|argument| argument.as_str().unwrap());
        let command = infinicache_proxy::replica::ReplicaOptions::augment_args(
            Command::new("program").no_binary_name(true),
        );
        let matches = command
            .try_get_matches_from(arguments)
            .unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(
            matches.get_one::<String>("selector").unwrap(),
            "infinicache.io/pool=default"
        );
    }
}
