//! When the proxies of a cache go, and when they come back: pure.
//!
//! ```text
//! awake ── it is idle, and holds nothing ─▶ doormen are ready ─▶ no proxies
//!   ▲                                                                     │
//!   └── proxies are ready, doormen are about to go ◀── a doorman scales up ┘
//! ```
//!
//! A cache without proxies stays so only while its Lease says that no node holds anything. So neither a
//! value that was written in the last moment is lost, nor one of a cache whose proxies were stopped by
//! hand.

use serde_json::Value;

use super::{
    content::holds_nothing,
    nodes::Work,
    step::{PlanStep, SeenObject, toward},
};
use crate::{
    desired::{Desired, secrets::entry},
    kinds::Kind,
    observed::Observed,
};

/// How a cache sleeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sleep {
    /// It does not.
    Awake,
    /// It may: its doormen answer from now on, and then its proxies go.
    Drowsy,
    /// It does.
    Asleep,
}

/// Whether a cache sleeps, or is about to.
pub fn sleep(desired: &Desired<'_>, observed: &Observed, work: Option<Work>) -> Sleep {
    let (Some(after), Some(doormen)) = (desired.hibernate_after, &observed.doormen) else {
        return Sleep::Awake;
    };
    let proxy = observed.part(Kind::DEPLOYMENT, &desired.names.proxy());
    let Some(spec) = proxy.map(|it| &it.data["spec"]) else {
        return Sleep::Awake;
    };
    let is_busy = matches!(work, Some(Work::Upgrading { .. } | Work::Shrinking { .. }));
    if doormen.addresses.is_empty() || is_busy {
        return Sleep::Awake;
    }
    if spec["replicas"] == 0 {
        return if holds_nothing(desired, observed) {
            Sleep::Asleep
        } else {
            Sleep::Awake
        };
    }
    let is_idle = observed.leader().is_some_and(|it| it.is_idle_for(after));
    if is_idle { Sleep::Drowsy } else { Sleep::Awake }
}

/// How many proxies there are to be now. They go only once clients are led to the doormen.
pub(super) fn replicas(desired: &Desired<'_>, observed: &Observed, sleep: Sleep) -> u32 {
    match sleep {
        Sleep::Asleep => 0,
        Sleep::Drowsy if is_door_open(desired, observed) => 0,
        Sleep::Drowsy | Sleep::Awake => desired.replicas(),
    }
}

fn is_door_open(desired: &Desired<'_>, observed: &Observed) -> bool {
    let door = observed.part(Kind::SLICE, &desired.names.door());
    let endpoints = door.and_then(|door| door.data["endpoints"].as_array());
    let mut endpoints = endpoints.into_iter().flatten();
    let doormen = observed.doormen.as_ref().map(|it| &it.addresses);
    let is_there = |address: &Value| {
        let mut doormen = doormen.into_iter().flatten();
        doormen.any(|it| address == it.as_str())
    };
    endpoints.any(|it| it["conditions"]["ready"] == true && is_there(&it["addresses"][0]))
}

/// What is to be done about the list of doormen.
pub(super) fn door(desired: &Desired<'_>, observed: &Observed, sleep: Sleep) -> Option<PlanStep> {
    let name = desired.names.door();
    let live = observed.part(Kind::SLICE, &name);
    let has_proxy = observed.proxies().any(|pod| pod.ready && !pod.leaving);
    if desired.hibernate_after.is_none() {
        // Clients that are led there are served until there is a proxy.
        let live = live.filter(|it| has_proxy && it.metadata.deletion_timestamp.is_none());
        return live.map(|live| PlanStep::Delete(SeenObject::of(Kind::SLICE, live)));
    }
    let doormen = observed.doormen.as_ref()?;
    let port = doormen.port_of(&(desired.names.namespace.clone(), name))?;
    let secret = observed.part(Kind::SECRET, &desired.names.cache);
    let password = secret.and_then(|secret| entry(secret, "password"));
    let is_open = sleep != Sleep::Awake || !has_proxy;
    let door = desired.door(&doormen.addresses, port, is_open, password.as_deref());
    toward(door, observed)
}
