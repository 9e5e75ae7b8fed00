//! Checks the Knative Services of the nodes, and that the nodes can be woken.

use std::{collections::BTreeMap, time::Duration};

use infinicache_daemon::parse_duration;
use kube::{ResourceExt, api::DynamicObject};

use super::{
    pods, settings,
    unseen::{Checked, seen},
};
use crate::doctor::{
    facts::{Condition, Fetched, WakeOutcome, condition, text_at},
    finding::{Finding, or_good},
};

/// The number of nodes that the default code needs: 10 data and 2 parity chunks.
const WIDTH: usize = 12;

/// The minimum number of nodes for tolerating a failure.
const LEAST: usize = 3;

/// The part of a node's grace period that Knative uses before it sends SIGTERM, in seconds.
const DRAIN: u64 = 30;

/// The minimum time for evacuating a node after SIGTERM, in seconds.
const MIN_EVACUATION: u64 = 30;

/// How long Knative keeps a pod without requests by default. The proxy assumes the same unless
/// it is configured otherwise.
const WINDOW: Duration = Duration::from_secs(60);

/// Checks that there are enough nodes.
pub(super) fn pool(nodes: &Fetched<Vec<DynamicObject>>) -> Checked {
    let subject = "nodes";
    let missing = || {
        let found = "the Knative Service resource type is not installed";
        Finding::bad(subject, found, "install Knative Serving")
    };
    let count = seen(subject, nodes, missing)?.len();
    let advice =
        "apply the output of `infinicache manifests`, and check that its labels match --selector";
    let found = format!("{count} found, but at least {LEAST} are required");
    Ok(vec![match count {
        0..LEAST => Finding::bad(subject, found, advice),
        LEAST..WIDTH => {
            let found = format!(
                "{count} found: the 10+2 code requires {WIDTH}, so narrower codes are used"
            );
            Finding::doubtful(subject, found, advice)
        }
        _ => Finding::good(subject, format!("{count} found")),
    }])
}

/// Checks the Service and the pods of each node.
pub(super) fn each(
    nodes: &Fetched<Vec<DynamicObject>>,
    pods: &Fetched<Vec<DynamicObject>>,
    events: &Fetched<Vec<DynamicObject>>,
) -> Vec<Finding> {
    let of_node = |node: &DynamicObject| {
        let pods = pods::labelled(pods, "serving.knative.dev/service", &node.name_any());
        let subject = &format!("node {}", node.name_any());
        // A pod's problem takes precedence over the Service's.
        let trouble = pods::worst(subject, &pods, events).or_else(|| unready(subject, node));
        let mut findings = Vec::from_iter(trouble);
        findings.extend(misconfigurations(subject, node));
        or_good(findings, subject, "is ready")
    };
    nodes.iter().flatten().flat_map(of_node).collect()
}

/// Returns why the Service of a node is not ready, if so.
fn unready(subject: &str, node: &DynamicObject) -> Option<Finding> {
    let advice = "run kubectl describe ksvc to see what its revision is waiting for";
    match condition(node, "Ready") {
        Condition::True => None,
        Condition::False(why) => {
            let found = format!("is not ready: {why}");
            Some(Finding::bad(subject, found, advice))
        }
        Condition::Unknown(why) => {
            let found = ["is still starting", &why].join(": ");
            let found = found.trim_end_matches(": ");
            let advice =
                "retry in a minute, or run kubectl describe ksvc to see what it is waiting for";
            Some(Finding::doubtful(subject, found, advice))
        }
    }
}

/// Returns the annotation `autoscaling.knative.dev/{name}` of a node's template.
fn annotation<'a>(node: &'a DynamicObject, name: &str) -> Option<&'a str> {
    let annotations = node.data.pointer("/spec/template/metadata/annotations")?;
    let name = format!("autoscaling.knative.dev/{name}");
    annotations.get(name)?.as_str()
}

/// Checks that Knative keeps idle nodes at least as long as the proxy assumes.
pub(super) fn idle_window(
    nodes: &Fetched<Vec<DynamicObject>>,
    configuration: &Fetched<DynamicObject>,
) -> Checked {
    let subject = "how long nodes are kept";
    let configuration = seen(subject, configuration, || {
        let found = "the proxy's ConfigMap does not exist";
        Finding::unknown(subject, found, "apply the manifests")
    })?;
    let time = |text: Option<&str>| text.and_then(|text| parse_duration(text).ok());
    let assumed = text_at(configuration, "/data/INFINICACHE_NODE_IDLE_WINDOW");
    let assumed = time(assumed.as_deref()).unwrap_or(WINDOW);
    let kept = |node: &DynamicObject| {
        let window = time(annotation(node, "window")).unwrap_or(WINDOW);
        let retention = annotation(node, "scale-to-zero-pod-retention-period");
        window + time(retention).unwrap_or_default()
    };
    let Some(shortest) = nodes.iter().flatten().map(kept).min() else {
        return Ok(Vec::new());
    };
    if shortest >= assumed {
        return Ok(vec![Finding::good(subject, format!("{shortest:?}"))]);
    }
    let found = format!("{shortest:?}, but the proxy assumes {assumed:?}");
    let advice = "set INFINICACHE_NODE_IDLE_WINDOW to the nodes' autoscaling window, or their data will \
                  be lost";
    Ok(vec![Finding::bad(subject, found, advice)])
}

/// Returns a finding for each setting of a node's Service that is unsuitable for a node.
fn misconfigurations(subject: &str, node: &DynamicObject) -> Vec<Finding> {
    let annotation = |name| annotation(node, name);
    let mut findings = Vec::new();
    if annotation("max-scale") != Some("1") {
        let advice = "set autoscaling.knative.dev/max-scale to \"1\" on the template";
        findings.push(Finding::bad(
            subject,
            "can scale to more than one pod",
            advice,
        ));
    }
    if let Some(least) = annotation("min-scale")
        && least != "0"
    {
        let advice =
            "set autoscaling.knative.dev/min-scale to \"0\", or accept the cost of an idle pod";
        findings.push(Finding::doubtful(subject, "never scales to zero", advice));
    }
    let visibility = node.labels().get("networking.knative.dev/visibility");
    if visibility.is_none_or(|visibility| visibility != "cluster-local") {
        let advice = "label it networking.knative.dev/visibility: cluster-local";
        findings.push(Finding::doubtful(
            subject,
            "is reachable from outside the cluster",
            advice,
        ));
    }
    let concurrency = text_at(node, "/spec/template/spec/containerConcurrency");
    if concurrency.is_some_and(|concurrency| concurrency != "0") {
        let advice = "set containerConcurrency to 0: a wake must never wait for another";
        findings.push(Finding::bad(subject, "limits concurrent requests", advice));
    }
    let grace = settings::timeout(node).unwrap_or(300);
    // A preemptible node has a short notice on purpose: a longer one would make the preempting job wait.
    let is_preemptible = node.data.to_string().contains("INFINICACHE_PREEMPTIBLE");
    if grace < DRAIN + MIN_EVACUATION && !is_preemptible {
        let found = format!("has only {grace} s to evacuate, of which Knative uses {DRAIN} s");
        let advice = "raise timeoutSeconds; 600 is recommended";
        findings.push(Finding::bad(subject, found, advice));
    }
    findings
}

/// Checks that each node is reachable and rejects an unauthenticated wake.
pub(super) fn wakes(wakes: &BTreeMap<String, WakeOutcome>) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut not_tried: BTreeMap<&str, usize> = BTreeMap::new();
    for (node, outcome) in wakes {
        let subject = &format!("wake of {node}");
        findings.push(match outcome {
            WakeOutcome::RequiresAuth => Finding::good(subject, "reaches the node, which requires the secret"),
            WakeOutcome::Answered(status @ 200..300, _) => {
                let found = format!("returned HTTP {status} without authentication");
                let advice = "check the image of the Service: it is not a node of this version";
                Finding::bad(subject, found, advice)
            }
            WakeOutcome::Answered(status, text) => {
                let found = format!("returned HTTP {status}: {text}");
                let advice = "check the logs of the node, or of the ingress if the node logged nothing";
                Finding::bad(subject, found, advice)
            }
            WakeOutcome::Unreachable(why) => {
                let found = format!("cannot reach the node: {why}");
                let advice = "check that the ingress is running and that network policies let this pod reach it";
                Finding::bad(subject, found, advice)
            }
            WakeOutcome::NotTried(why) => {
                *not_tried.entry(why).or_default() += 1;
                continue;
            }
        });
    }
    for (why, count) in not_tried {
        let found = format!("skipped for {count} nodes: {why}");
        let advice = "to test wakes, run the doctor in a pod in this namespace, without --no-wake";
        findings.push(Finding::unknown("wakes", found, advice));
    }
    findings
}
