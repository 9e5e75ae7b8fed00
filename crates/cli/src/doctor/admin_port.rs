//! Reads the pages of proxies through the API server, which also works from outside the cluster.

use futures_util::future::join_all;
use hyper::Request;
use infinicache_manifests::proxy::ADMIN_PORT;
use infinicache_wire::cache_report::{CacheReport, ClosedReason};
use k8s_openapi::api::core::v1::Pod;
use kube::{Api, Client, ResourceExt, api::DynamicObject};
use tokio::time;

use super::{
    facts::{FetchError, Fetched, text_at},
    request::{DEADLINE, with_timeout},
};
use crate::http;

/// Returns the label that says which of our programs `pod` runs.
pub(super) fn component(pod: &DynamicObject) -> &str {
    let component = pod.labels().get("app.kubernetes.io/component");
    component.map_or("", String::as_str)
}

pub(super) fn is_running_proxy(pod: &DynamicObject) -> bool {
    component(pod) == "proxy" && text_at(pod, "/status/phase").as_deref() == Some("Running")
}

/// Returns the report of the leader among `pods`.
pub(super) async fn leader_report(
    client: &Client,
    namespace: &str,
    pods: impl IntoIterator<Item = &DynamicObject>,
) -> Fetched<CacheReport> {
    let report = async |pod: &DynamicObject| report(client, namespace, &pod.name_any()).await;
    let proxies = pods.into_iter().filter(|pod| is_running_proxy(pod));
    let mut failure = FetchError::Missing;
    for report in join_all(proxies.map(report)).await {
        match report {
            Ok(report) if matches!(report.closed, None | Some(ClosedReason::NoNode)) => {
                return Ok(report);
            }
            Ok(_) => {}
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// Returns the report of the proxy `pod`.
pub(super) async fn report(client: &Client, namespace: &str, pod: &str) -> Fetched<CacheReport> {
    let text = page(client, namespace, pod, "report").await?;
    serde_json::from_str(&text).map_err(|error| FetchError::Failed(error.to_string()))
}

/// Returns the page `name` of the admin port of `pod`.
pub(super) async fn page(
    client: &Client,
    namespace: &str,
    pod: &str,
    name: &str,
) -> Fetched<String> {
    // Network policies keep the API server from the port, but not the kubelet. Fewer users may forward a port, though.
    if let Some(text) = forwarded_page(client, namespace, pod, name).await {
        return Ok(text);
    }
    let path = format!("/api/v1/namespaces/{namespace}/pods/{pod}:{ADMIN_PORT}/proxy/{name}");
    text(client, &path).await
}

async fn forwarded_page(client: &Client, namespace: &str, pod: &str, name: &str) -> Option<String> {
    let pods = Api::<Pod>::namespaced(client.clone(), namespace);
    let mut forwarder = with_timeout(pods.portforward(pod, &[ADMIN_PORT]))
        .await
        .ok()?;
    let stream = forwarder.take_stream(ADMIN_PORT)?;
    let response = time::timeout(
        DEADLINE,
        http::get_over(stream, "localhost", &format!("/{name}")),
    )
    .await;
    forwarder.abort();
    let (status, body) = response.ok()?.ok()?;
    status
        .is_success()
        .then(|| String::from_utf8_lossy(&body).into_owned())
}

/// Returns the response of the API server to `GET path`.
pub(super) async fn text(client: &Client, path: &str) -> Fetched<String> {
    let request = Request::get(path).body(Vec::new());
    let request = request.map_err(|error| FetchError::Failed(error.to_string()))?;
    with_timeout(client.request_text(request)).await
}
