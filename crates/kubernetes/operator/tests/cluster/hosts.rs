//! Checks on which hosts pods run, and what the status says about the failure of one.

use infinicache_manifests::hosts::ZONE_LABEL;
use infinicache_operator::{
    features::{KNATIVE_FEATURES, SPREAD_FLAG},
    kinds::Kind,
    names::TEMPLATE_LABEL,
};
use serde_json::{Value, json};

use crate::{growth::serving, plain_pods::plain};

#[tokio::test(start_paused = true)]
async fn nodes_are_spread_wherever_the_runtime_allows_it() {
    let knative = serving(json!({ "nodes": { "min": 1 } }), 3).await;
    let template = knative.template(Kind::NODE, "media-node-0");
    assert_eq!(template["spec"]["topologySpreadConstraints"], Value::Null);
    let flags = json!({ "data": { SPREAD_FLAG: "Enabled" } });
    knative.add_in(
        Some("knative-serving"),
        Kind::CONFIG_MAP,
        KNATIVE_FEATURES,
        flags,
    );
    knative.settle("media").await;
    let pods = serving(plain(json!({})), 3).await;
    for (world, kind) in [(knative, Kind::NODE), (pods, Kind::DEPLOYMENT)] {
        let [one, other] = ["media-node-0", "media-node-2"].map(|it| world.template(kind, it));
        let spread = &one["spec"]["topologySpreadConstraints"][0];
        assert_eq!(spread["topologyKey"], "kubernetes.io/hostname");
        assert_eq!(spread["matchLabelKeys"], json!([TEMPLATE_LABEL]));
        // The scheduler must count the other node's pod.
        let selector = spread["labelSelector"]["matchLabels"].as_object().unwrap();
        for label in selector.keys().map(String::as_str).chain([TEMPLATE_LABEL]) {
            let value = one["metadata"]["labels"][label].as_str().unwrap();
            assert_eq!(other["metadata"]["labels"][label], value);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn condition_says_how_to_survive_a_host() {
    let host = json!({ "code": { "survive": "Host" } });
    for (spec, count, losses, reason, advice) in [
        (json!({}), 1, 0, "NotSpread", SPREAD_FLAG),
        (plain(json!({})), 1, 0, "OneHost", "add hosts"),
        (plain(json!({})), 3, 0, "CodeTooWide", "spec.code.survive"),
        (plain(host.clone()), 3, 0, "Rebalancing", "nodes.max"),
        (plain(host), 3, 1, "Spread", "any one host"),
    ] {
        let world = serving(spec, 3).await;
        assert_eq!(
            world.condition("media", "SurvivesHostFailure").unwrap()[0],
            "Unknown"
        );
        world.report(
            "media",
            json!({ "hosts": { "count": count, "losses_survivable": losses } }),
        );
        world.reconcile("media").await.unwrap();
        let [status, actual, message] = world.condition("media", "SurvivesHostFailure").unwrap();
        assert_eq!((status == "True", &*actual), (losses > 0, reason));
        assert!(message.contains(advice), "{message}");
        assert_eq!(world.status("media")["hostLossesSurvivable"], losses);
        assert_eq!(world.warnings().contains(&actual), losses == 0);
    }
}

#[tokio::test(start_paused = true)]
async fn joining_nodes_cause_no_warning() {
    let world = serving(plain(json!({})), 2).await;
    world.report("media", json!({ "wanted_nodes": 3 }));
    world.run("media", 2, 0).await;
    world.report(
        "media",
        json!({ "hosts": { "count": 2, "losses_survivable": 0 } }),
    );
    world.reconcile("media").await.unwrap();
    assert_eq!(
        world.condition("media", "SurvivesHostFailure").unwrap()[1],
        "NodesChanging"
    );
    assert_eq!(world.warnings(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn zone_applies_to_all_pods_and_selectors_to_their_own() {
    let all = json!({ "operator": "Exists" });
    let gpu = json!({ "key": "gpu", "operator": "Exists" });
    let nodes = json!({ "nodeSelector": { "gpu": "true" }, "tolerations": [all, gpu] });
    let world = serving(
        plain(json!({ "zone": "b", "nodes": nodes, "fronts": {} })),
        2,
    )
    .await;
    let node = &world.template(Kind::DEPLOYMENT, "media-node-0")["spec"];
    assert_eq!(
        node["nodeSelector"],
        json!({ "gpu": "true", ZONE_LABEL: "b" })
    );
    let tolerations = &node["tolerations"];
    assert_eq!([&tolerations[0], &tolerations[3]], [&gpu, &all]);
    assert_eq!(tolerations[2]["tolerationSeconds"], 10);
    for (kind, name) in [
        (Kind::DEPLOYMENT, "media-proxy"),
        (Kind::DAEMON_SET, "media-front"),
    ] {
        assert_eq!(
            world.template(kind, name)["spec"]["nodeSelector"],
            json!({ ZONE_LABEL: "b" })
        );
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_that_have_not_joined_are_no_lack_of_hosts() {
    let world = serving(plain(json!({})), 3).await;
    for (hosts, objects, expected) in [
        ("abc", 0, ["Unknown", "NodesChanging"]),
        ("abc", 1, ["False", "Rebalancing"]),
        ("aaa", 0, ["False", "OneHost"]),
    ] {
        assert!(!world.warnings().contains(&"OneHost".into()));
        for (pod, host) in world.pods("node").iter().zip(hosts.chars()) {
            world.edit(Kind::POD, pod, |pod| pod["spec"]["nodeName"] = json!(host));
        }
        let one_member = json!({ "count": 1, "losses_survivable": 0 });
        world.report("media", json!({ "hosts": one_member, "objects": objects }));
        world.reconcile("media").await.unwrap();
        let condition = world.condition("media", "SurvivesHostFailure").unwrap();
        assert_eq!(condition[..2], expected);
    }
}
