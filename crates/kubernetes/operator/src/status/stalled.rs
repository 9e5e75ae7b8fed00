//! What does not get better by waiting: the user has to do something about it.

use super::{conditions::Verdict, view::View};
use crate::{
    act::{KNATIVE_MISSING, Problem},
    kinds::Kind,
    observed::{condition, is_observed},
    version::Version,
};

/// Reasons, the one that explains others first.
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

/// The first problem, and how many more there are; there is no such condition while there is none.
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
    Some(Verdict::so("Stalled", first.reason, first.message + &more))
}

fn problems(view: &View<'_>) -> Vec<Problem> {
    let observed = view.observed;
    let mut problems = view.problems.to_vec();
    let mut add = |reason, message| problems.push(Problem { reason, message });
    if let Version::Unknown { wanted, available } = view.version {
        let message = format!("version {wanted} is asked for, this operator makes {available}");
        add("VersionUnknown", message);
    }
    if !observed.has_knative {
        add("KnativeMissing", KNATIVE_MISSING.into());
    }
    if view.desired.hibernate_after.is_some() && observed.doormen.is_none() {
        let message =
            "idle.hibernateAfter: it takes an operator that looks after the whole cluster";
        add("Forbidden", message.into());
    }
    for name in &observed.missing_secrets {
        add(
            "SecretMissing",
            format!("there is no Secret {name}, which the spec names"),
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
    for pod in observed.pods.iter().filter(|pod| !pod.leaving) {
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
        // Of a node that has never been ready, only the first says why.
        let told = ["ConfigurationsReady", "Ready"].map(|name| condition(node, name));
        let Some(told) = told.into_iter().flatten().find(|it| it.status == "False") else {
            continue;
        };
        // Knative looks up images itself, before there is a pod.
        let reason = if told.message.contains("image") {
            "ImagePull"
        } else {
            "NodeFailed"
        };
        let name = node.metadata.name.as_deref().unwrap_or_default();
        add(reason, format!("node {name}: {}", told.message));
    }
    problems
}
