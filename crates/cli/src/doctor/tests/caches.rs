//! Tests of the checks for the operator and its caches.

use std::collections::BTreeMap;

use http::StatusCode;
use serde_json::{Value, json};

use super::{
    super::*,
    cluster::{Cluster, list},
};

const PROGRAMS: &str = "/apis/apps/v1/deployments";
const PLUGINS: &str = "/apis/apps/v1/daemonsets";
const DRIVER: &str = "/apis/storage.k8s.io/v1/csidrivers/infinicache.io";
const ALL_PODS: &str = "/api/v1/pods";
const FLAGS: &str = "/api/v1/namespaces/knative-serving/configmaps/config-features";
const VOLUMES: &str = "/api/v1/persistentvolumes";
pub(super) const CACHES: &str = "/apis/infinicache.io/v1alpha1/caches";

fn program(name: &str, is_available: bool) -> Value {
    let available = if is_available { "True" } else { "False" };
    json!({
        "metadata": {
            "name": format!("infinicache-{name}"),
            "namespace": "infinicache-system",
            "labels": { "app.kubernetes.io/component": name },
        },
        "status": { "conditions": [{ "type": "Available", "status": available }] },
    })
}

/// Returns a cache with these conditions, each given as type, status and reason.
pub(super) fn cache(conditions: &[[&str; 3]]) -> Value {
    let condition = |[aspect, status, reason]: &[&str; 3]| json!({ "type": aspect, "status": status, "reason": reason, "message": "why" });
    json!({
        "metadata": { "name": "media", "namespace": "acme", "generation": 2 },
        "spec": { "idle": { "hibernateAfter": "1h" } },
        "status": {
            "observedGeneration": 2,
            "conditions": conditions.iter().map(condition).collect::<Value>(),
        },
    })
}

fn without_volumes() -> Cluster {
    let mut cluster = Cluster(BTreeMap::new());
    for path in [PLUGINS, ALL_PODS, VOLUMES] {
        cluster.has(path, list([]));
    }
    for path in [DRIVER, FLAGS] {
        cluster.refuses(path, StatusCode::NOT_FOUND.as_u16());
    }
    cluster
}

async fn complaints(programs: &[Value], caches: &[Value]) -> Vec<String> {
    let mut cluster = without_volumes();
    cluster.has(PROGRAMS, list(programs.iter().cloned()));
    cluster.has(CACHES, list(caches.iter().cloned()));
    problems_in(&cluster).await
}

async fn problems_in(cluster: &Cluster) -> Vec<String> {
    let (client, _) = cluster.served();
    let findings = check_caches(&examine_caches(&client).await);
    let problems = findings.into_iter().filter(|it| it.level != Level::Good);
    problems
        .map(|it| format!("{} {}: {}", it.level.as_str(), it.subject, it.found))
        .collect()
}

#[tokio::test]
async fn missing_flags_of_knative_are_named() {
    for (runtime, problems) in [("Knative", 1), ("Pods", 0)] {
        let mut cache = cache(&[["Ready", "True", "Serving"]]);
        cache["apiVersion"] = json!("infinicache.io/v1alpha1");
        cache["kind"] = json!("Cache");
        cache["metadata"]["uid"] = json!("1");
        cache["status"]["conditions"][0]["lastTransitionTime"] = json!("2027-01-01T00:00:00Z");
        cache["spec"] = json!({ "nodes": { "preemptible": true, "runtime": runtime } });
        let mut cluster = without_volumes();
        cluster.has(PROGRAMS, list([program("operator", true)]));
        cluster.has(CACHES, list([cache]));
        let flags = json!({ "kubernetes.podspec-affinity": "Enabled" });
        cluster.has(FLAGS, json!({ "metadata": {}, "data": flags }));
        let expected =
            "bad config-features: cache acme/media needs kubernetes.podspec-priorityclassname";
        assert_eq!(problems_in(&cluster).await, vec![expected; problems]);
    }
}

#[tokio::test]
async fn volume_plugin_must_be_ready_on_its_hosts() {
    let plugin = |desired: u32, ready: u32| {
        json!({
            "metadata": { "name": "infinicache-csi", "namespace": "infinicache-system" },
            "status": { "desiredNumberScheduled": desired, "numberReady": ready },
        })
    };
    for (has_driver, plugins, expected) in [
        (true, vec![plugin(3, 3)], None),
        (false, vec![], None),
        (
            true,
            vec![plugin(3, 3), plugin(2, 1)],
            Some("is ready on 4 of 5 hosts"),
        ),
        (true, vec![plugin(0, 0)], Some("runs on no host")),
        (true, vec![], Some("runs on no host")),
        (
            false,
            vec![plugin(3, 3)],
            Some("the CSIDriver infinicache.io is missing"),
        ),
    ] {
        let mut cluster = without_volumes();
        cluster.has(
            PROGRAMS,
            list(["operator", "doorman"].map(|name| program(name, true))),
        );
        cluster.has(CACHES, list([cache(&[["Ready", "True", "Serving"]])]));
        cluster.has(PLUGINS, list(plugins));
        if has_driver {
            let driver = json!({ "metadata": { "name": "infinicache.io" } });
            cluster.has(DRIVER, driver);
        }
        let expected = expected.map(|found| format!("bad volume plug-in: {found}"));
        assert_eq!(problems_in(&cluster).await, Vec::from_iter(expected));
    }
}

#[tokio::test]
async fn pods_that_wait_for_a_missing_plugin_are_found() {
    let pod = |name: &str, host: Option<&str>, volume: &Value, phase: &str| {
        json!({
            "metadata": { "name": name, "namespace": "acme" },
            "spec": { "nodeName": host, "volumes": [{ "emptyDir": {} }, volume] },
            "status": { "phase": phase },
        })
    };
    let plugin = |host: &str, ready: &str| {
        json!({
            "metadata": { "labels": { "app.kubernetes.io/name": "infinicache-csi" } },
            "spec": { "nodeName": host },
            "status": { "conditions": [{ "type": "Ready", "status": ready }] },
        })
    };
    let bound = |driver: &str, namespace: &str, name: &str| {
        let claim = json!({ "namespace": namespace, "name": name });
        json!({ "metadata": {}, "spec": { "csi": { "driver": driver }, "claimRef": claim } })
    };
    let inline = |driver: &str| json!({ "csi": { "driver": driver } });
    let claim = |name: &str| json!({ "persistentVolumeClaim": { "claimName": name } });
    let ours = inline("infinicache.io");
    let mut ending = pod("ending", Some("c"), &ours, "Failed");
    ending["metadata"]["deletionTimestamp"] = json!("2020-01-01T00:00:00Z");
    let pods = [
        pod("served", Some("a"), &ours, "Running"),
        plugin("a", "True"),
        plugin("b", "False"),
        pod("starting", Some("b"), &ours, "Pending"),
        pod("claimant", Some("c"), &claim("model"), "Running"),
        ending,
        pod("finished", Some("c"), &ours, "Succeeded"),
        pod("unscheduled", None, &ours, "Pending"),
        pod("other-driver", Some("c"), &inline("example.com"), "Pending"),
        pod("other-claim", Some("c"), &claim("data"), "Pending"),
    ];
    let volumes = [
        bound("infinicache.io", "acme", "model"),
        bound("infinicache.io", "other", "data"),
        bound("example.com", "acme", "data"),
    ];
    // As after `helm uninstall`, nothing else of the installation is left.
    let mut cluster = without_volumes();
    cluster.has(PROGRAMS, list([])).refuses(CACHES, 404);
    cluster.has(ALL_PODS, list(pods));
    cluster.has(VOLUMES, list(volumes));
    assert!(examine_caches(&cluster.served().0).await.is_installed());
    assert_eq!(
        problems_in(&cluster).await[1..],
        [
            "bad volume plug-in: is missing for 3 of the pods with volumes: \
             acme/starting on b, acme/claimant on c, acme/ending on c"
        ]
    );

    cluster.refuses(ALL_PODS, 403);
    assert_eq!(problems_in(&cluster).await.len(), 1);
    cluster.has(DRIVER, json!({ "metadata": {} }));
    assert_eq!(
        problems_in(&cluster).await.last().unwrap(),
        "unknown volume plug-in: pods that wait for it: no permission to check"
    );
}

#[tokio::test]
async fn cache_findings_follow_its_conditions() {
    let programs = ["operator", "doorman"].map(|name| program(name, true));
    let serving = ["Ready", "True", "Serving"];
    let well = cache(&[serving, ["Degraded", "False", "AllWhole"]]);
    assert_eq!(complaints(&programs, &[well]).await, [""; 0]);
    let stalled = cache(&[serving, ["Stalled", "True", "ImagePull"]]);
    assert_eq!(
        complaints(&programs, &[stalled]).await,
        ["bad cache acme/media: is stalled: ImagePull: why"]
    );
    let down = cache(&[
        ["Ready", "False", "ProxiesDown"],
        ["Full", "True", "Evicting"],
    ]);
    assert_eq!(
        complaints(&programs, &[down]).await,
        [
            "bad cache acme/media: is not ready: ProxiesDown: why",
            "doubtful cache acme/media: Evicting: why",
        ]
    );
    let mut unseen = cache(&[serving]);
    unseen["metadata"]["generation"] = json!(3);
    assert_eq!(
        complaints(&programs, &[unseen]).await,
        ["bad cache acme/media: the operator has not observed the latest spec"]
    );
}

#[tokio::test]
async fn data_loss_store_failure_and_staleness_are_bad() {
    let programs = ["operator", "doorman"].map(|name| program(name, true));
    let serving = ["Ready", "True", "Serving"];
    for condition in [
        ["DataLost", "True", "ObjectsLost"],
        ["DataLost", "True", "RestartedEmpty"],
        ["StoreReachable", "False", "StoreFails"],
        ["OriginsReachable", "False", "OriginFails"],
        ["PinsCached", "False", "PinFails"],
        ["WriteBack", "False", "UnflushedLost"],
        ["WriteBack", "False", "UnflushedEndangered"],
        ["WriteBack", "False", "FlushFails"],
    ] {
        assert_eq!(
            complaints(&programs, &[cache(&[serving, condition])]).await,
            [format!("bad cache acme/media: {}: why", condition[2])]
        );
    }
    let mut stale = cache(&[serving]);
    stale["status"]["observedAt"] = json!("2020-01-01T00:00:00Z");
    let found = complaints(&programs, &[stale]).await;
    assert!(
        found[0].starts_with("bad cache acme/media: the status is stale"),
        "{found:?}"
    );
}

#[tokio::test]
async fn missing_operator_or_doorman_is_bad() {
    let well = [cache(&[["Ready", "True", "Serving"]])];
    assert_eq!(
        complaints(&[program("operator", true)], &well).await,
        ["bad doorman: is not installed: caches with spec.idle.hibernateAfter cannot hibernate"]
    );
    let programs = [program("operator", false), program("doorman", true)];
    let found = complaints(&programs, &well).await;
    assert!(
        found[0].starts_with("bad operator: is not available"),
        "{found:?}"
    );

    let mut cluster = without_volumes();
    cluster.has(PROGRAMS, list([]));
    cluster.refuses(CACHES, StatusCode::NOT_FOUND.as_u16());
    assert_eq!(
        problems_in(&cluster).await,
        ["bad caches: the Cache resource type is not installed"]
    );
}

#[tokio::test]
async fn operator_scaled_to_zero_is_bad() {
    let mut programs = ["operator", "doorman"].map(|name| program(name, true));
    programs[0]["spec"] = json!({ "replicas": 0 });
    let serving = cache(&[["Ready", "True", "Serving"]]);
    assert_eq!(
        complaints(&programs, &[serving]).await,
        ["bad operator: is scaled to 0 replicas"]
    );
}
