//! Parses the required fields of Services and pods, tolerating missing or malformed ones.

use http::Uri;
use infinicache_wire::{
    cache_report::MAX_NODES_ANNOTATION,
    class::{CLASS_LABEL, ParseClassError},
};
use kube::{ResourceExt, api::DynamicObject};
use serde_json::Value;

use crate::observation::{ObservedPod, ObservedService, Site};

/// The pod label that names its Knative Service.
pub(super) const SERVICE_LABEL: &str = "serving.knative.dev/service";

/// The pod label for the zone, on clusters that copy it from the host.
const ZONE: &str = "topology.kubernetes.io/zone";

/// The reason that a Service cannot be used as a node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ServiceError {
    #[error("the Service has no URL yet")]
    NoUrl,
    #[error("invalid URL {0:?}: expected an http:// URL")]
    Url(String),
    #[error("invalid label {CLASS_LABEL}: {0}")]
    Class(#[from] ParseClassError),
}

/// Parses a Knative Service.
pub(super) fn read_service(object: &DynamicObject) -> Result<ObservedService, ServiceError> {
    let at = |path| object.data.pointer(path).and_then(Value::as_str);
    // Prefer the cluster-local address. `status.url` may route through the ingress.
    let text = at("/status/address/url").or_else(|| at("/status/url"));
    let text = text.ok_or(ServiceError::NoUrl)?;
    let url = text.parse().ok().filter(|url: &Uri| {
        let is_plain = url.scheme_str() == Some("http");
        is_plain && url.host().is_some()
    });
    let url = url.ok_or_else(|| ServiceError::Url(text.chars().take(200).collect()))?;
    let class = object.labels().get(CLASS_LABEL).map(|it| it.parse());
    let max_nodes = object.annotations().get(MAX_NODES_ANNOTATION);
    Ok(ObservedService {
        url,
        class: class.transpose()?.unwrap_or_default(),
        ready: is_ready(object),
        max_nodes: max_nodes
            .and_then(|it| it.parse::<u16>().ok())
            .map(usize::from),
    })
}

fn is_ready(object: &DynamicObject) -> bool {
    let conditions = object.data.pointer("/status/conditions");
    let conditions = conditions.and_then(Value::as_array);
    let is_ready_true =
        |condition: &Value| condition["type"] == "Ready" && condition["status"] == "True";
    conditions.is_some_and(|conditions| conditions.iter().any(is_ready_true))
}

/// Returns whether an object is being deleted.
pub(super) fn is_terminating(object: &DynamicObject) -> bool {
    object.metadata.deletion_timestamp.is_some()
}

/// Parses a pod. Returns `None` if it belongs to no Service or has finished.
pub(super) fn read_pod(object: &DynamicObject) -> Option<ObservedPod> {
    let phase = object.data.pointer("/status/phase");
    if let Some("Failed" | "Succeeded") = phase.and_then(Value::as_str) {
        return None;
    }
    let label = |name| object.labels().get(name).cloned();
    let host = object.data.pointer("/spec/nodeName");
    Some(ObservedPod {
        node: label(SERVICE_LABEL)?,
        site: Site {
            host: host.and_then(Value::as_str).unwrap_or_default().to_owned(),
            zone: label(ZONE).unwrap_or_default(),
        },
        leaving: is_terminating(object),
    })
}
