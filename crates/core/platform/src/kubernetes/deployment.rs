//! Parses the Deployment of a node that runs without Knative.

use http::Uri;
use kube::{ResourceExt, api::DynamicObject};
use tracing::warn;

use super::{
    activator::Route,
    service::{is_terminating, read_node, true_condition},
};
use crate::observation::ObservedService;

/// The URL of a node without a pod. The domain is reserved, and never resolves.
const NO_POD: &str = "http://no-pod.invalid.";

/// The Deployment of a node.
#[derive(Clone, Debug)]
pub(super) struct Deployment {
    /// The node as it is while no pod runs.
    asleep: ObservedService,
    generation: Option<i64>,
    is_stopped: bool,
}

impl Deployment {
    /// Parses a Deployment. Returns `None` if it is being deleted. An invalid one keeps its `known`
    /// state.
    pub(super) fn read(object: &DynamicObject, known: Option<&Self>) -> Option<Self> {
        if is_terminating(object) {
            return None;
        }
        // The reason stays while the Deployment is scaled, so a waking node remains ready.
        let has_run = true_condition(object, "Progressing")
            .is_some_and(|it| it["reason"] == "NewReplicaSetAvailable");
        let is_stopped = object.data["spec"]["replicas"] == 0;
        let ready = is_stopped || has_run && true_condition(object, "ReplicaFailure").is_none();
        match read_node(object, Uri::from_static(NO_POD), ready) {
            Ok(asleep) => Some(Self {
                asleep,
                generation: object.metadata.generation,
                is_stopped,
            }),
            Err(error) => {
                warn!(node = object.name_any(), %error, "Deployment is not usable as a node");
                known.cloned()
            }
        }
    }

    /// Returns the node, given the URL of its running `pod`.
    pub(super) fn node(&self, pod: Option<&Uri>) -> ObservedService {
        ObservedService {
            url: pod.unwrap_or(&self.asleep.url).clone(),
            ready: self.asleep.ready || pod.is_some(),
            ..self.asleep
        }
    }

    /// Returns the destination of wakes, given the URL of its running `pod`.
    pub(super) fn route(&self, pod: Option<&Uri>) -> Route {
        match pod {
            // A pod that still runs is about to be deleted.
            _ if self.is_stopped => Route::Stopped(self.generation),
            Some(url) => Route::Running(url.clone()),
            None => Route::Starting,
        }
    }
}
