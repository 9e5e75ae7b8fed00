//! Computes the next steps from the desired and the observed state, without I/O.
//!
//! Planning is stateless. It does not matter after which step the operator stopped, or whether it
//! received the response to its last request.

mod content;
pub mod hibernation;
pub mod nodes;
mod replacement;
pub mod revisions;
pub mod rotation;
pub mod step;
pub mod supply;

use kube::{ResourceExt, api::DynamicObject};
use serde_json::Value;

use self::{
    hibernation::Sleep,
    nodes::{NodePlan, Work},
    step::{ObservedRef, PlanStep, step_toward},
};
use crate::{
    desired::{
        CachePart, Desired,
        secrets::{NewSecrets, entry},
    },
    kinds::Kind,
    observed::{Observed, is_observed},
    version::Version,
};

/// The steps of one reconcile, and the state that they belong to.
#[derive(Clone, Debug, PartialEq)]
pub struct ReconcilePlan {
    /// The steps, in execution order.
    pub steps: Vec<PlanStep>,
    /// The node operation in progress, if any.
    pub work: Option<Work>,
    /// The hibernation state.
    pub sleep: Sleep,
}

impl ReconcilePlan {
    /// Plans the next steps toward the desired state. New Secrets take their values from `fresh`.
    pub fn new(
        desired: &Desired<'_>,
        version: &Version,
        observed: &Observed,
        fresh: &NewSecrets,
    ) -> Self {
        if observed.has_leftovers() {
            return Self::delete_leftovers(observed);
        }
        let mut steps = secrets(desired, observed, fresh);
        steps.extend(rotation::rotate(desired, observed, fresh));
        let proxies = observed.part(Kind::DEPLOYMENT, &desired.names.proxy());
        let parts = desired.base_parts_for(proxies, observed.store_keys.as_deref());
        steps.extend(delete_unwanted_policies(&parts, observed));
        let is_ours = |part: &CachePart| version.is_rendered() || part.kind != Kind::DEPLOYMENT;
        let parts = parts.into_iter().filter(is_ours);
        steps.extend(parts.filter_map(|part| step_toward(part, observed)));
        let is_proxy =
            |step: &PlanStep| matches!(step, PlanStep::Apply(it, _) if it.kind == Kind::DEPLOYMENT);
        let are_proxies_changing = steps.iter().any(is_proxy) || !are_rolled_out(desired, observed);
        let NodePlan { steps: more, work } = if !observed.has_knative {
            NodePlan::default()
        } else if version.is_rendered() {
            nodes::plan(desired, observed, are_proxies_changing)
        } else {
            nodes::grow_only(desired, observed)
        };
        let sleep = hibernation::sleep(desired, observed, work);
        steps.extend(hibernation::door(desired, observed, sleep));
        steps.extend(scale(desired, observed, sleep));
        steps.extend(more);
        steps.extend(revisions::delete(&desired.names, observed));
        Self { steps, work, sleep }
    }
}

impl ReconcilePlan {
    /// Plans the deletion of the pods of a deleted cache with the same name. A recreated cache must
    /// start empty, but old nodes would hand their data over to new nodes with the same names.
    fn delete_leftovers(observed: &Observed) -> Self {
        let has_time = |pod: &&DynamicObject| {
            let grace = pod.metadata.deletion_grace_period_seconds;
            grace.is_none_or(|seconds| seconds > 1)
        };
        let pods = observed.leftover_pods.iter().filter(has_time);
        Self {
            steps: pods
                .map(|pod| PlanStep::Delete(ObservedRef::of(Kind::POD, pod)))
                .collect(),
            work: None,
            sleep: Sleep::Awake,
        }
    }
}

/// Returns whether all proxies run the current template of their Deployment.
fn are_rolled_out(desired: &Desired<'_>, observed: &Observed) -> bool {
    let proxies = observed.part(Kind::DEPLOYMENT, &desired.names.proxy());
    proxies.is_none_or(|proxies| {
        let count = |field: &str| {
            proxies
                .data
                .pointer(field)
                .and_then(Value::as_u64)
                .unwrap_or(0)
        };
        let wanted = count("/spec/replicas");
        let are_there = ["/status/replicas", "/status/updatedReplicas"].map(count) == [wanted; 2];
        is_observed(proxies) && are_there
    })
}

/// Returns the steps for the Secrets. Generated credentials are never overwritten.
fn secrets(desired: &Desired<'_>, observed: &Observed, fresh: &NewSecrets) -> Vec<PlanStep> {
    let pool = desired.pool_secret(fresh);
    let is_there = observed.part(Kind::SECRET, &pool.name()).is_some();
    let pool = (!is_there).then_some(PlanStep::Create(pool));
    let known = observed.part(Kind::SECRET, &desired.names.cache);
    let password = if desired.has_generated_password() {
        let known = known.and_then(|secret| entry(secret, "password"));
        Some(known.unwrap_or_else(|| fresh.password.clone()))
    } else {
        observed.own_password.clone()
    };
    let binding = desired.binding(password.as_deref());
    let known = observed.part(Kind::SECRET, &desired.names.client_environment());
    let environment = desired.client_environment(known, fresh);
    pool.into_iter()
        .chain(step_toward(binding, observed))
        .chain(environment.and_then(|it| step_toward(it, observed)))
        .collect()
}

/// Returns the steps that delete NetworkPolicies which are no longer desired.
fn delete_unwanted_policies(parts: &[CachePart], observed: &Observed) -> Vec<PlanStep> {
    let is_wanted = |name: &str| {
        let mut policies = parts.iter().filter(|part| part.kind == Kind::POLICY);
        policies.any(|part| part.name() == name)
    };
    let policies = observed.of_kind(Kind::POLICY);
    let policies = policies.filter(|policy| policy.metadata.deletion_timestamp.is_none());
    let unwanted = policies.filter(|policy| !is_wanted(&policy.name_any()));
    unwanted
        .map(|policy| PlanStep::Delete(ObservedRef::of(Kind::POLICY, policy)))
        .collect()
}

fn scale(desired: &Desired<'_>, observed: &Observed, sleep: Sleep) -> Option<PlanStep> {
    let name = desired.names.proxy();
    let live = observed.part(Kind::DEPLOYMENT, &name)?;
    let before = live.data.pointer("/spec/replicas")?.as_u64()?;
    let replicas = hibernation::replicas(desired, observed, sleep);
    (before != u64::from(replicas)).then(|| PlanStep::Scale {
        name,
        replicas,
        resource_version: live.resource_version().unwrap_or_default(),
    })
}
