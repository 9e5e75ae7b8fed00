//! Reads the pages of proxies through the API server, which also works from outside the cluster.

use futures_util::future::join_all;
use hyper::Request;
use infinicache_manifests::proxy::ADMIN_PORT;
use infinicache_wire::cache_report::{CacheReport, ClosedReason};
use kube::{Client, ResourceExt, api::DynamicObject};

use super::{
    facts::{FetchError, Fetched, text_at},
    request::with_timeout,
};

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
    let report = async |pod: &DynamicObject| {
        let text = page(client, namespace, &pod.name_any(), "report").await?;
        serde_json::from_str::<CacheReport>(&text)
            .map_err(|error| FetchError::Failed(error.to_string()))
    };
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

/// Returns the page `name` of the admin port of `pod`.
pub(super) async fn page(
    client: &Client,
    namespace: &str,
    pod: &str,
    name: &str,
) -> Fetched<String> {
    let path = format!("/api/v1/namespaces/{namespace}/pods/{pod}:{ADMIN_PORT}/proxy/{name}");
    text(client, &path).await
}

/// Returns the response of the API server to `GET path`.
pub(super) async fn text(client: &Client, path: &str) -> Fetched<String> {
    let request = Request::get(path).body(Vec::new());
    let request = request.map_err(|error| FetchError::Failed(error.to_string()))?;
    with_timeout(client.request_text(request)).await
}
