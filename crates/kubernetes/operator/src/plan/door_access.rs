//! Plans the NetworkPolicies that admit a cache's clients to the doormen, without I/O.
//!
//! They are in the doormen's namespace, so they are not deleted with their caches. A policy may only
//! open ports that its cache has in an EndpointSlice. Any other policy is deleted before a port is
//! allocated, so that no cache inherits the clients of another.

use kube::{ResourceExt, api::DynamicObject};
use serde_json::Value;

use super::step::{PlanStep, delete, step_from};
use crate::{
    desired::{Desired, http::NamedPort},
    kinds::Kind,
    names::Names,
    observed::doormen::{Doormen, REDIS},
};

/// Returns the ports that the cache has or should take on the doormen.
pub(super) fn ports(desired: &Desired<'_>, doormen: &Doormen) -> Option<Vec<NamedPort>> {
    let http = desired.http_ports().into_iter().map(|(name, _)| name);
    doormen.ports_of(&desired.names, [REDIS].into_iter().chain(http))
}

/// Returns the step that brings the cache's own policy up to date, if it needs one.
pub(super) fn admit(desired: &Desired<'_>, doormen: &Doormen) -> Option<PlanStep> {
    let name = desired.names.door_policy();
    let mut ports = ports(desired, doormen)?;
    ports.retain(|(_, port)| may_open(doormen, &name, &(*port).into()));
    // A rule without ports would open all of them.
    ports.first()?;
    let live = doormen.policies.iter().find(|it| it.name_any() == name);
    step_from(live, desired.door_policy(&ports))
}

/// Returns the steps that delete policies with a port that is not their cache's.
pub(super) fn revoke(doormen: &Doormen) -> impl Iterator<Item = PlanStep> {
    let is_stale = |policy: &&DynamicObject| {
        let rules = policy.data["spec"]["ingress"]
            .as_array()
            .into_iter()
            .flatten();
        let mut ports = rules.filter_map(|it| it["ports"].as_array()).flatten();
        ports.any(|it| !may_open(doormen, &policy.name_any(), &it["port"]))
    };
    let stale = doormen.policies.iter().filter(is_stale);
    stale.filter_map(|it| delete(Kind::POLICY, it))
}

fn may_open(doormen: &Doormen, policy: &str, port: &Value) -> bool {
    // If two caches chose the same port, the first keeps it.
    let owner = doormen.ports.iter().find(|(_, taken)| port == **taken);
    owner.is_some_and(|((namespace, cache, _), _)| {
        let names = Names {
            cache: cache.clone(),
            namespace: namespace.clone(),
        };
        names.door_policy() == policy
    })
}
