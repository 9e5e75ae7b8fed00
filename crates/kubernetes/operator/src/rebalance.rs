//! Moves nodes to hosts that have fewer, one at a time, because the scheduler spreads only new pods.
//!
//! A move deletes a pod, which hands its chunks over as in a drain. The scheduler may put the new pod on
//! the same host, so the status records each move, and one that did not help is not repeated.

use std::collections::{BTreeMap, BTreeSet};

use kube::{Client, Error, api::DeleteParams};
use serde_json::json;
use tracing::info;

use crate::{
    desired::{Desired, part::fingerprint},
    hosts::HostList,
    kept::Guard,
    kinds::Kind,
    observed::{Observed, ObservedPod},
    reader::Reader,
    resource::status::NodeMove,
};

/// How long all pods must have been ready, in seconds. It keeps moves out of a rolling drain.
const CALM_SECONDS: i64 = 60;

/// The time after a futile move from which a change of the hosts allows another, in seconds.
const RETRY_SECONDS: i64 = 3600;

/// Moves a node if that is safe and useful, and returns the record of that move.
pub(crate) async fn move_node(
    client: &Client,
    reader: &Reader,
    hosts: &HostList,
    desired: &Desired<'_>,
    observed: &Observed,
) -> Result<Option<NodeMove>, Error> {
    let mut nodes = observed.nodes(&desired.names);
    nodes.retain(|node| node.class.is_memory());
    let pods = Vec::from_iter(nodes.iter().flat_map(|node| node.pods.iter().copied()));
    let used_hosts = BTreeSet::from_iter(pods.iter().map(|pod| &pod.host));
    if used_hosts.len() == pods.len() || !desired.spreads_nodes() || !is_calm(desired, observed) {
        return Ok(None);
    }
    let hosts = hosts.for_pod(client, &desired.node_pod()).await?;
    let hosts = Vec::from_iter(hosts.iter().map(|host| &*host.name));
    let Some((pod, next)) = choose(&pods, &hosts, observed) else {
        return Ok(None);
    };
    let last = desired
        .cache
        .status
        .as_ref()
        .and_then(|status| status.last_move.as_ref());
    let was_futile = last.is_some_and(|last| {
        let is_recent = observed.seconds_since(last.at.parse().ok()) < RETRY_SECONDS;
        next.imbalance >= last.imbalance
            && other_pods(&pods, &last.node) == last.other_pods
            && (is_recent || next.hosts == last.hosts)
    });
    let mut chosen = nodes.iter().filter(|node| node.name == next.node);
    if was_futile || !chosen.all(|node| Guard::new(desired, observed).admit(node, "nodes")) {
        return Ok(None);
    }
    reader.require_fresh()?;
    let namespace = &desired.names.namespace;
    match Kind::POD
        .api(client, namespace)
        .delete(&pod.name, &DeleteParams::default())
        .await
    {
        Ok(_) => info!(
            event = "node_moved",
            namespace,
            pod = pod.name,
            "moving a node to restore the spread"
        ),
        // An admission rule may protect the pod. That is a futile move too.
        Err(Error::Api(status)) if [400, 403, 404, 422].contains(&status.code) => {}
        Err(error) => return Err(error),
    }
    Ok(Some(next))
}

/// Returns whether all values have full parity, and no pod has changed recently.
fn is_calm(desired: &Desired<'_>, observed: &Observed) -> bool {
    let mut pods = observed.pods.iter().filter(|pod| !pod.is_front);
    pods.all(|pod| {
        pod.ready && !pod.terminating && observed.seconds_since(pod.since) >= CALM_SECONDS
    }) && observed.leader().is_some_and(|report| {
        report.degraded_objects == 0 && report.losses_survivable as usize >= desired.batch()
    })
}

/// Returns a pod of the fullest host, if another host has at least two fewer.
fn choose<'a>(
    pods: &[&'a ObservedPod],
    hosts: &[&str],
    observed: &Observed,
) -> Option<(&'a ObservedPod, NodeMove)> {
    let mut counts = BTreeMap::from_iter(hosts.iter().map(|host| (*host, 0_i64)));
    for pod in pods {
        // A pod on any other host is about to be drained.
        *counts.get_mut(&*pod.host)? += 1;
    }
    let (&emptiest, &fewest) = counts.iter().min_by_key(|(_, count)| **count)?;
    // The scheduler refuses a host that has too many of the pod's set. Some set has fewer there than here.
    let surplus = |pod: &ObservedPod| {
        let set = pods.iter().filter(|other| other.set == pod.set);
        let on = |host: &str| set.clone().filter(|other| other.host == host).count();
        on(&pod.host).saturating_sub(on(emptiest))
    };
    let pod = *pods
        .iter()
        .max_by_key(|pod| (counts[&*pod.host], surplus(pod)))?;
    let node = pod.node.clone()?;
    let record = NodeMove {
        at: observed.at.to_string(),
        imbalance: counts.values().map(|count| count * count).sum(),
        hosts: digest(hosts),
        other_pods: other_pods(pods, &node),
        node,
    };
    (counts[&*pod.host] > fewest + 1).then_some((pod, record))
}

fn other_pods(pods: &[&ObservedPod], node: &str) -> String {
    let others = pods.iter().filter(|pod| pod.node.as_deref() != Some(node));
    digest(&Vec::from_iter(others.map(|pod| &*pod.name)))
}

fn digest(names: &[&str]) -> String {
    format!("{:016x}", fingerprint(&json!(names)))
}
