//! How the secret that proxies and nodes share becomes another, on request: pure.
//!
//! Kubernetes tells pods of it one after the other, within some minutes. So the one before stays beside
//! the new one, and is accepted, until all have heard: no wake is refused, and no link breaks.

use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;

use super::step::{PlanStep, PoolKeys, SeenObject};
use crate::{
    desired::{
        Desired,
        secrets::{Fresh, POOL_SECRET, PREVIOUS, entry},
    },
    kinds::Kind,
    observed::Observed,
};

/// The annotation of the Secret that says which value was the last, and when that was.
pub const ROTATED: &str = "infinicache.io/rotated";

/// For how long both are accepted, in seconds: kubelet takes two minutes at most, unless its host is
/// overloaded.
const OVERLAP: i64 = 600;

/// When the rotation that is under way began.
pub fn began(desired: &Desired<'_>, observed: &Observed) -> Option<Timestamp> {
    let secret = observed.part(Kind::SECRET, &desired.names.pool_secret())?;
    entry(secret, PREVIOUS)?;
    // One that was begun by hand is ended by hand.
    let (time, _) = secret.annotations().get(ROTATED)?.split_once(' ')?;
    time.parse().ok()
}

/// The next step of a rotation, if there is one to be taken.
pub(super) fn rotate(
    desired: &Desired<'_>,
    observed: &Observed,
    fresh: &Fresh,
) -> Option<PlanStep> {
    let secret = observed.part(Kind::SECRET, &desired.names.pool_secret())?;
    let current = entry(secret, POOL_SECRET)?;
    let rekey = |keys| Some(PlanStep::Rekey(SeenObject::of(Kind::SECRET, secret), keys));
    if let Some(began) = began(desired, observed) {
        let is_over = observed.at.as_second() - began.as_second() >= OVERLAP;
        let is_heard = observed.leader().is_none_or(|it| it.uses(&current));
        return if is_over && is_heard {
            rekey(PoolKeys::End)
        } else {
            None
        };
    }
    let asked = desired.rotation?;
    let last = secret.annotations().get(ROTATED);
    let last = last.and_then(|text| text.split_once(' '));
    if last.is_some_and(|(_, last)| last == asked) || entry(secret, PREVIOUS).is_some() {
        return None;
    }
    rekey(PoolKeys::Begin {
        current: fresh.pool_secret.clone(),
        previous: current,
        note: format!("{} {asked}", observed.at),
    })
}
