//! Whether clients are served.

use infinicache_wire::cache_report::ClosedReason;

use super::{conditions::Verdict, view::View};
use crate::plan::hibernation::Sleep;

const READY: &str = "Ready";

/// The reason of a cache that slept, and is not ready yet.
pub const WAKING: &str = "Waking";

/// What is said while something is left of a cache that had the name before.
pub(super) const REMAINS: &str = "what is left of a cache that had this name is being deleted";

pub(super) fn ready(view: &View<'_>) -> Verdict {
    let observed = view.observed;
    let told = view.cache.status.as_ref().map(|status| &status.conditions);
    let before = told.and_then(|told| told.iter().find(|it| it.type_ == READY));
    let is_waking = before.is_some_and(|it| ["Hibernated", WAKING].contains(&&*it.reason));
    let closed = observed.report.as_ref().map(|report| report.closed);
    let serves = observed.proxies().any(|pod| pod.ready && !pod.leaving);
    match closed {
        _ if view.sleep == Sleep::Asleep => {
            let message =
                "it is idle and has nothing on nodes: the first command starts its proxies";
            Verdict::so(READY, "Hibernated", message)
        }
        // The Service leads to a proxy only once its pod is ready.
        Some(None) if serves => {
            let message = format!("clients connect to {}", view.desired.names.endpoint());
            Verdict::so(READY, "Serving", message)
        }
        None if serves => {
            let message = "no proxy answers the operator, although a pod is marked ready: its host \
                may be down, or a network policy blocks port 6380";
            Verdict::unknown(READY, "Unobserved", message)
        }
        _ if is_waking => {
            let message = "a command came: its proxies are being started, and clients are held";
            Verdict::not(READY, WAKING, message)
        }
        _ if observed.has_remains() => Verdict::not(READY, "Creating", REMAINS),
        _ if !observed.has_served => {
            Verdict::not(READY, "Creating", "proxy and nodes are being started")
        }
        Some(Some(ClosedReason::Loading)) => Verdict::not(
            READY,
            "Loading",
            "the proxy asks its nodes, and its store if it has one, what they hold",
        ),
        Some(Some(ClosedReason::OutOfTouch)) => {
            Verdict::not(READY, "NoLeader", "too few nodes answer the proxy")
        }
        Some(Some(ClosedReason::NoNode)) => {
            Verdict::not(READY, "NoNode", "the proxy knows no node that can be used")
        }
        Some(Some(ClosedReason::Following)) => {
            Verdict::not(READY, "NoLeader", "no proxy leads: another takes over")
        }
        Some(None) => Verdict::not(READY, "ProxiesDown", "no proxy pod is ready"),
        None => Verdict::not(READY, "ProxiesDown", "no proxy runs"),
    }
}
