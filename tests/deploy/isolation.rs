//! Evaluates together all policies that `cache create`, the installation and the operator create.
//!
//! Policies add up, so each one alone says nothing about who can connect.

use infinicache_operator::{
    caches::organisation::own_pods_only,
    desired::Desired,
    install::{self, Installation},
    names::Names,
};
use serde_json::{Value, json};

use crate::{
    helm,
    kustomize::one,
    operator::{cache, settings},
    policy::{Endpoint, Port, allows, pod},
};

/// The cache's ports on the doormen.
const DOORS: [(&str, u16); 3] = [("redis", 20_000), ("s3", 20_001), ("mirror", 20_002)];

/// All ports of any pod. The last is another cache's on the doormen.
const PORTS: [u64; 13] = [
    6379, 6380, 6381, 6382, 6383, 8012, 8080, 9000, 9001, 20_000, 20_001, 20_002, 20_003,
];

struct Cluster(Vec<Value>);

impl Cluster {
    fn new(runtime: &str, access: Value) -> Self {
        let cache = cache(json!({
            "nodes": { "runtime": runtime },
            "fronts": {},
            "buckets": [{ "name": "scratch" }],
            "mirrors": [{ "type": "HuggingFace" }],
            "idle": { "hibernateAfter": "1h" },
            "access": access,
        }));
        let mut settings = settings();
        settings.knative_namespace = "serverless".into();
        settings.monitoring_namespace = "metrics".into();
        let desired = Desired::new(&cache, &settings).unwrap();
        let mut all = vec![own_pods_only(), json!(desired.door_policy(&DOORS).object)];
        all[0]["metadata"]["namespace"] = json!("acme");
        all.extend(desired.base_parts().iter().map(|it| json!(it.object)));
        all.extend(install::documents(&Installation::default()));
        Self(all)
    }

    fn open(&self, from: &Endpoint, to: &Endpoint) -> Vec<u64> {
        let policies: Vec<_> = self
            .0
            .iter()
            .filter(|it| it["kind"] == "NetworkPolicy")
            .collect();
        let is_open = |&number: &u64| {
            allows(
                &policies,
                from,
                to,
                Port {
                    protocol: "TCP",
                    number,
                },
            )
        };
        PORTS.into_iter().filter(is_open).collect()
    }

    /// Returns the ports that `from` reaches on a proxy, a front, a node and a doorman. The doorman's
    /// metrics are open to all, and left out.
    fn reach(&self, from: &Endpoint) -> Value {
        let mut open =
            [own("proxy"), own("front"), own("node"), doorman()].map(|to| self.open(from, &to));
        open[3].retain(|port| *port != 6380);
        json!(open)
    }
}

fn own(component: &str) -> Endpoint {
    let names = Names {
        cache: "media".into(),
        namespace: "acme".into(),
    };
    pod("acme", json!(names.labels(component)))
}

fn doorman() -> Endpoint {
    let all = install::documents(&Installation::default());
    let is_it =
        |it: &&Value| it["kind"] == "Deployment" && it["metadata"]["name"] == install::DOORMAN_NAME;
    let template = &all.iter().find(is_it).unwrap()["spec"]["template"];
    pod(install::NAMESPACE, template["metadata"]["labels"].clone())
}

fn restricted() -> Value {
    json!({
        "clients": [{ "podSelector": { "matchLabels": { "is": "client" } } }],
        "mirrorClients": [{ "ipBlock": { "cidr": "192.0.2.0/24" } }],
    })
}

#[test]
fn only_clients_reach_a_cache_awake_or_asleep() {
    let served = [6379, 9000, 9001];
    let all = json!([served, served, [6382], DOORS.map(|it| it.1)]);
    let none = json!([[], [], [], []]);
    let client = |namespace| pod(namespace, json!({ "is": "client" }));
    let neighbor = pod("acme", json!({}));
    let host = Endpoint {
        pod: None,
        address: Some("192.0.2.1"),
    };
    for runtime in ["Knative", "Pods"] {
        let [default, restricted] = [json!({}), restricted()].map(|it| Cluster::new(runtime, it));
        assert_eq!(default.reach(&neighbor), all);
        assert_eq!(restricted.reach(&neighbor), none);
        assert_eq!(
            restricted.reach(&host),
            json!([[9001], [9001], [], [20_002]])
        );
        for cluster in [default, restricted] {
            assert_eq!(cluster.reach(&client("acme")), all);
            assert_eq!(cluster.reach(&client("other")), none);
            assert_eq!(cluster.reach(&client(install::NAMESPACE)), none);
            // The namespace's own policy still protects its other pods.
            assert_eq!(cluster.open(&client("acme"), &neighbor), PORTS);
            assert!(cluster.open(&client("other"), &neighbor).is_empty());
        }
    }
}

#[test]
fn volume_plugin_reaches_caches_and_no_other_pods() {
    let chart = helm::render("volumes.enabled=true").unwrap();
    let labels =
        &one(&chart, "DaemonSet", "infinicache-csi")["spec"]["template"]["metadata"]["labels"];
    let plugin = pod(install::NAMESPACE, labels.clone());
    let mut cluster = Cluster::new("Knative", restricted());
    cluster
        .0
        .push(one(&chart, "NetworkPolicy", "infinicache-csi").clone());
    let http = [9000, 9001];
    assert_eq!(
        cluster.reach(&plugin),
        json!([http, http, [6382], [20_001, 20_002]])
    );
    assert_eq!(
        cluster.reach(&pod("other", labels.clone())),
        json!([[], [], [], []])
    );
    assert!(cluster.open(&plugin, &pod("other", json!({}))).is_empty());
}

#[test]
fn volume_plugin_cannot_be_led_to_other_ports() {
    let open = |values: &str, to: &Endpoint| {
        let chart = helm::render(&format!("volumes.enabled=true{values}")).unwrap();
        let template = &one(&chart, "DaemonSet", "infinicache-csi")["spec"]["template"];
        let plugin = pod(install::NAMESPACE, template["metadata"]["labels"].clone());
        // The target has no policy of its own.
        let policies = [one(&chart, "NetworkPolicy", "infinicache-csi")];
        let is_open = |&number: &u64| {
            let protocol = "TCP";
            allows(&policies, &plugin, to, Port { protocol, number })
        };
        Vec::from_iter([443, 8443].into_iter().chain(PORTS).filter(is_open))
    };
    let host = |address| Endpoint {
        pod: None,
        address: Some(address),
    };
    assert_eq!(open("", &host("198.51.100.1")), [443, 8443]);
    for (to, expected) in [
        (own("proxy"), &[9000, 9001][..]),
        (own("front"), &[9000, 9001]),
        (own("node"), &[6382]),
        (own("operator"), &[]),
        (own("doorman"), &[]),
        (host("198.51.100.1"), &[]),
        (host("192.0.2.1"), &[443, 8443]),
    ] {
        let ranges = r#",volumes.apiServerRanges=["192.0.2.0/28"]"#;
        assert_eq!(open(ranges, &to), expected, "{to:?}");
    }
}

#[test]
fn own_pods_and_configured_namespaces_reach_what_they_need() {
    let prometheus = |namespace| pod(namespace, json!({ "app.kubernetes.io/name": "prometheus" }));
    let activator = |namespace| pod(namespace, json!({ "app": "activator" }));
    for (runtime, from, expected) in [
        (
            "Pods",
            own("proxy"),
            json!([[6379, 6383], [], [6382, 8080], []]),
        ),
        ("Pods", own("front"), json!([[6379, 6383], [], [6382], []])),
        ("Pods", own("node"), json!([[6381], [], [6382], []])),
        (
            "Pods",
            doorman(),
            json!([[6379, 6380, 9000, 9001], [], [], []]),
        ),
        (
            "Pods",
            prometheus("metrics"),
            json!([[6380], [6380], [], []]),
        ),
        ("Pods", prometheus("monitoring"), json!([[], [], [], []])),
        (
            "Knative",
            activator("serverless"),
            json!([[], [], [8012], []]),
        ),
        (
            "Knative",
            activator("knative-serving"),
            json!([[], [], [], []]),
        ),
    ] {
        assert_eq!(
            Cluster::new(runtime, restricted()).reach(&from),
            expected,
            "{from:?}"
        );
    }
}
