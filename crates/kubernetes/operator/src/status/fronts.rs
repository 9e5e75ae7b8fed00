//! Counts the fronts, and computes the `LocalReads` condition.

use super::{conditions::Verdict, view::View};
use crate::{
    kinds::Kind,
    plan::{endpoints::fronts_serve, hibernation::Sleep},
    resource::status::FrontCounts,
};

/// The condition type that reports whether clients reach the front on their own host.
pub const LOCAL_READS: &str = "LocalReads";

/// The reason for a cluster whose Services cannot prefer the client's host.
pub const KUBERNETES_TOO_OLD: &str = "KubernetesTooOld";

/// Returns the counts, if the spec has fronts.
pub(super) fn counts(view: &View<'_>) -> Option<FrontCounts> {
    view.cache.spec.fronts.as_ref()?;
    let set = view
        .observed
        .part(Kind::DAEMON_SET, &view.desired.names.front());
    let count = |field: &str| {
        set.and_then(|it| it.data["status"][field].as_i64())
            .unwrap_or(0)
    };
    Some(FrontCounts {
        desired: count("desiredNumberScheduled"),
        ready: count("numberReady"),
    })
}

/// Returns the condition, if the spec has fronts.
pub(super) fn local_reads(view: &View<'_>) -> Option<Verdict> {
    let FrontCounts { desired, ready } = counts(view)?;
    let counts = format!("{ready} of {desired} hosts have a ready front");
    Some(if !view.desired.features.prefers_same_host {
        let message = "reads are not local: clients reach any front, because preferring the one on \
            their own host requires Kubernetes 1.34";
        Verdict::no(LOCAL_READS, KUBERNETES_TOO_OLD, message)
    } else if view.sleep != Sleep::Awake {
        Verdict::no(
            LOCAL_READS,
            "Hibernated",
            "the fronts start when the cache wakes",
        )
    } else if desired == 0 {
        let message = "no host has been chosen for a front, so clients use the proxies; if this \
            lasts, check spec.fronts, spec.zone and the condition UpdateAvailable";
        Verdict::no(LOCAL_READS, "NoFront", message)
    } else if ready < desired || !fronts_serve(view.desired, view.observed) {
        let name = view.desired.names.front();
        let message = format!("{counts}; if this lasts, see the events of DaemonSet {name}");
        Verdict::no(LOCAL_READS, "FrontsNotReady", message)
    } else if view.desired.features.has_cilium {
        let message = format!(
            "{counts}; if Cilium replaces kube-proxy, reads are local only with its \
             loadBalancer.serviceTopology, in a version that supports PreferSameNode"
        );
        Verdict::unknown(LOCAL_READS, "DependsOnCilium", message)
    } else {
        let message = format!("{counts}, and the Service asks the network to prefer the local one");
        Verdict::yes(LOCAL_READS, "FrontsReady", message)
    })
}
