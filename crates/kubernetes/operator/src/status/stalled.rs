//! Computes the `Stalled` condition, which reports problems that need user action.

use super::{conditions::Verdict, view::View};
use crate::{
    act::{KNATIVE_MISSING, Problem},
    kinds::Kind,
    observed::{condition, is_observed},
    version::Version,
};

/// Reasons by priority. Causes come before their consequences.
const ORDER: [&str; 13] = [
    "InvalidSpec",
    "VersionUnknown",
    "Forbidden",
    "NameTaken",
    "KnativeMissing",
    "SecretMissing",
    "KnativeRefused",
    "Refused",
    "QuotaExceeded",
    "ImagePull",
    "Unschedulable",
    "NodeFailed",
    "PodFailed",
];

/// Returns a condition with the first problem and the number of others, or `None` if all is well.
pub(super) fn stalled(view: &View<'_>) -> Option<Verdict> {
    let mut problems = problems(view);
    problems.sort_by_key(|it| {
        (
            ORDER.iter().position(|reason| *reason == it.reason),
            it.clone(),
        )
    });
    problems.dedup();
    let others = problems.len().saturating_sub(1);
    let first = problems.into_iter().next()?;
    let more = match others {
        0 => String::new(),
        others => format!(" (and {others} more)"),
    };
    Some(Verdict::yes("Stalled", first.reason, first.message + &more))
}

fn problems(view: &View<'_>) -> Vec<Problem> {
    let observed = view.observed;
    let mut problems = view.problems.to_vec();
    let mut add = |reason, message| problems.push(Problem { reason, message });
    if let Version::Unknown { wanted, available } = view.version {
        let message =
            format!("version {wanted} is not supported; this operator deploys {available}");
        add("VersionUnknown", message);
    }
    if observed.lacks_knative() {
        add("KnativeMissing", KNATIVE_MISSING.into());
    }
    if view.desired.hibernate_after.is_some() && observed.doormen.is_none() {
        let message = "idle.hibernateAfter requires an operator with cluster-wide permissions";
        add("Forbidden", message.into());
    }
    for name in &observed.missing_secrets {
        add(
            "SecretMissing",
            format!("Secret {name} is referenced by the spec but does not exist"),
        );
    }
    for message in &observed.refused_pods {
        let reason = if message.contains("exceeded quota") {
            "QuotaExceeded"
        } else {
            "PodFailed"
        };
        add(reason, message.clone());
    }
    for pod in observed.pods.iter().filter(|pod| !pod.terminating) {
        let Some((reason, message)) = &pod.trouble else {
            continue;
        };
        let known = match &**reason {
            "ErrImagePull" | "ImagePullBackOff" | "InvalidImageName" | "ErrImageNeverPull" => {
                "ImagePull"
            }
            "Unschedulable" => "Unschedulable",
            _ => "PodFailed",
        };
        add(known, format!("pod {}: {reason}: {message}", pod.name));
    }
    for node in observed
        .of_kind(Kind::NODE)
        .filter(|node| is_observed(node))
    {
        // For a node that has never been ready, only `ConfigurationsReady` has the cause.
        let conditions = ["ConfigurationsReady", "Ready"].map(|name| condition(node, name));
        let Some(failure) = conditions
            .into_iter()
            .flatten()
            .find(|it| it.status == "False")
        else {
            continue;
        };
        // Knative resolves images itself, before it creates a pod.
        let reason = if failure.message.contains("image") {
            "ImagePull"
        } else {
            "NodeFailed"
        };
        let name = node.metadata.name.as_deref().unwrap_or_default();
        add(reason, format!("node {name}: {}", failure.message));
    }
    problems
}
