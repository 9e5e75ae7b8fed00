//! Reads the progress of a node's template, which is all that differs between the runtimes' statuses.

use kube::api::DynamicObject;

use super::{ObservedPod, condition, is_observed};
use crate::names::TEMPLATE_LABEL;

/// The progress of a node toward its current template.
#[derive(Clone, Copy)]
pub(super) struct Rollout<'a> {
    /// The revision of the current template.
    pub(super) latest: Option<&'a str>,
    /// The newest revision that has been ready.
    pub(super) ready: Option<&'a str>,
    /// True if the other fields reflect the current template.
    pub(super) is_current: bool,
    /// True if the current template works.
    pub(super) is_ready: bool,
    /// True if the runtime reports that it cannot start a pod.
    pub(super) cannot_start: bool,
}

impl<'a> Rollout<'a> {
    pub(super) fn of_service(service: &'a DynamicObject) -> Self {
        let status = &service.data["status"];
        let ready = condition(service, "Ready").map(|it| it.status);
        Self {
            latest: status["latestCreatedRevisionName"].as_str(),
            ready: status["latestReadyRevisionName"].as_str(),
            is_current: is_observed(service),
            is_ready: ready == Some("True"),
            cannot_start: ready == Some("False"),
        }
    }

    /// Relies on the `pods` first, because each wake outdates the status of the Deployment.
    pub(super) fn of_deployment(deployment: &'a DynamicObject, pods: &[&'a ObservedPod]) -> Self {
        let spec = &deployment.data["spec"];
        let latest = spec["template"]["metadata"]["labels"][TEMPLATE_LABEL].as_str();
        let is_latest = |pod: &ObservedPod| Some(&*pod.revision) == latest;
        let old = pods
            .iter()
            .copied()
            .filter(|pod| pod.running && !is_latest(pod));
        // The reason stays while the Deployment is scaled.
        let has_run = condition(deployment, "Progressing")
            .is_some_and(|it| it.reason == "NewReplicaSetAvailable");
        let ready = if pods.iter().any(|pod| pod.ready && is_latest(pod)) {
            latest
        } else if let Some(old) = old.max_by_key(|pod| pod.ready) {
            Some(&*old.revision)
        } else {
            latest.filter(|_| has_run || spec["replicas"] == 0)
        };
        Self {
            latest,
            ready,
            is_current: true,
            is_ready: ready == latest,
            cannot_start: condition(deployment, "ReplicaFailure").is_some_and(|it| it.is_true()),
        }
    }
}
