//! Computes the `SurvivesHostFailure` condition.

use std::collections::BTreeSet;

use super::{conditions::Verdict, view::View};
use crate::{
    features::{KNATIVE_FEATURES, SPREAD_FLAG},
    observed::ObservedPod,
    resource::nodes::Survive,
};

/// The condition type that reports whether any one host can fail without data loss.
pub const SURVIVES_HOST: &str = "SurvivesHostFailure";

/// How long after a change of its pod a node may still be joining the pool, in seconds.
const SETTLE_SECONDS: i64 = 30;

pub(super) fn survives_host(view: &View<'_>) -> Verdict {
    let Some(hosts) = view.observed.leader().and_then(|it| it.hosts.as_ref()) else {
        let message = "no node is in use, or no leader reports the hosts of the nodes";
        return Verdict::unknown(SURVIVES_HOST, "Unobserved", message);
    };
    if hosts.losses_survivable > 0 {
        return Verdict::yes(
            SURVIVES_HOST,
            "Spread",
            "any one host can fail without data loss",
        );
    }
    let is_changing = |pod: &ObservedPod| {
        let is_new = view.observed.seconds_since(pod.since) < SETTLE_SECONDS;
        pod.node.is_some() && (pod.terminating || is_new)
    };
    if view.observed.pods.iter().any(is_changing) {
        let message =
            "nodes are starting or stopping; until then, the failure of one host can lose data";
        return Verdict::unknown(SURVIVES_HOST, "NodesChanging", message);
    }
    // The leader counts only the hosts of members. Other nodes may be asleep, or not have joined yet.
    let pods = view.observed.pods.iter();
    let pods = Vec::from_iter(pods.filter(|pod| pod.node.is_some() && pod.running));
    let is_spread = BTreeSet::from_iter(pods.iter().map(|pod| &pod.host)).len() > 1;
    let is_pool_partial =
        hosts.count <= 1 && (is_spread || pods.len() <= 1 && view.cache.spec.nodes.max > 1);
    let is_empty = view
        .observed
        .leader()
        .is_some_and(|report| report.objects == 0);
    if is_pool_partial && is_empty {
        let message = "the cache is empty, and not all of its nodes have joined the pool";
        return Verdict::unknown(SURVIVES_HOST, "NodesChanging", message);
    }
    let code = &view.cache.spec.code;
    let (reason, advice) = if code.parity == 0 {
        ("NoParity", "raise spec.code.parity".into())
    } else if is_pool_partial {
        let advice = "not all nodes have joined the pool; if this lasts, check their pods";
        ("Rebalancing", advice.into())
    } else if hosts.count > 1
        && !hosts.code.starts_with("1+")
        && code.survive != Some(Survive::Host)
    {
        let advice = "set spec.code.survive to Host, which uses a narrower code and more memory, or add hosts";
        ("CodeTooWide", advice.into())
    } else if !view.desired.spreads_nodes() {
        let advice = format!(
            "set {SPREAD_FLAG} to enabled in Knative's ConfigMap {KNATIVE_FEATURES}, \
            so that nodes can be spread"
        );
        ("NotSpread", advice)
    } else if hosts.count <= 1 {
        let advice = "all nodes run on one host; add hosts that spec.zone and spec.nodes allow";
        ("OneHost", advice.into())
    } else {
        let advice =
            "values are being repaired or moved; if this lasts, add hosts or raise spec.nodes.max";
        ("Rebalancing", advice.into())
    };
    let message = format!("the failure of one host can lose data: {advice}");
    Verdict::no(SURVIVES_HOST, reason, message)
}
