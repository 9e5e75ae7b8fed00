//! Plans the rotation of the secret that proxies and nodes share, without I/O.
//!
//! Kubernetes takes a few minutes to update the mounted Secret in all pods. The previous secret is
//! still accepted until then, so that no wake is rejected and no link breaks.

use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;

use super::step::{ObservedRef, PlanStep, PoolKeys};
use crate::{
    desired::{
        Desired,
        secrets::{NewSecrets, POOL_SECRET, PREVIOUS, entry},
    },
    kinds::Kind,
    observed::Observed,
};

/// The Secret's annotation with the time and the request value of the last rotation.
pub const ROTATED: &str = "infinicache.io/rotated";

/// How long both secrets are accepted, in seconds. The kubelet takes at most two minutes, unless
/// its host is overloaded.
const OVERLAP: i64 = 600;

/// Returns the start time of the rotation in progress, if any.
pub fn started_at(desired: &Desired<'_>, observed: &Observed) -> Option<Timestamp> {
    let secret = observed.part(Kind::SECRET, &desired.names.pool_secret())?;
    entry(secret, PREVIOUS)?;
    // A rotation that was started manually has no annotation, and must be finished manually.
    let (time, _) = secret.annotations().get(ROTATED)?.split_once(' ')?;
    time.parse().ok()
}

/// Returns the next step of a rotation, if one is due.
pub(super) fn rotate(
    desired: &Desired<'_>,
    observed: &Observed,
    fresh: &NewSecrets,
) -> Option<PlanStep> {
    let secret = observed.part(Kind::SECRET, &desired.names.pool_secret())?;
    let current = entry(secret, POOL_SECRET)?;
    let rekey = |keys| Some(PlanStep::Rekey(ObservedRef::of(Kind::SECRET, secret), keys));
    if let Some(began) = started_at(desired, observed) {
        let is_over = observed.at.as_second() - began.as_second() >= OVERLAP;
        let is_adopted = observed.leader().is_none_or(|it| it.uses(&current));
        return if is_over && is_adopted {
            rekey(PoolKeys::End)
        } else {
            None
        };
    }
    let requested = desired.rotation?;
    let last = secret.annotations().get(ROTATED);
    let last = last.and_then(|text| text.split_once(' '));
    if last.is_some_and(|(_, last)| last == requested) || entry(secret, PREVIOUS).is_some() {
        return None;
    }
    rekey(PoolKeys::Begin {
        current: fresh.pool_secret.clone(),
        previous: current,
        note: format!("{} {requested}", observed.at),
    })
}
