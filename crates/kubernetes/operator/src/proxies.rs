//! Fetches cache reports and readiness from proxies over HTTP, and keeps nodes awake in their place.

use std::{future::Future, time::Duration};

use http_body_util::{BodyExt, Empty, Limited};
use hyper::{StatusCode, Uri, body::Bytes};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use infinicache_manifests::proxy::ADMIN_PORT;
use infinicache_wire::cache_report::CacheReport;
use tokio::time;
use tracing::{debug, warn};

/// The timeout of a request to a proxy.
const DEADLINE: Duration = Duration::from_secs(2);

/// The maximum size of a report in bytes. A report of 500 nodes is about 150 KB.
const MAX_REPORT_BYTES: usize = 4 << 20;

/// A source of proxy reports.
pub trait Proxies: Send + Sync + 'static {
    /// Returns the report of the proxy at `address`, or `None` if the request fails.
    fn report(&self, address: &str) -> impl Future<Output = Option<CacheReport>> + Send;

    /// Sends a request to the Knative Service at `host`, so that its pod is not scaled down.
    fn keep_awake(&self, _host: &str) -> impl Future<Output = ()> + Send {
        async {}
    }
}

/// An HTTP client for the admin ports of proxy pods.
#[derive(Clone, Debug)]
pub struct ClusterProxies(Client<HttpConnector, Empty<Bytes>>);

impl Default for ClusterProxies {
    fn default() -> Self {
        let mut connector = HttpConnector::new();
        connector.set_connect_timeout(Some(DEADLINE));
        let client = Client::builder(TokioExecutor::new());
        Self(client.build(connector))
    }
}

impl Proxies for ClusterProxies {
    async fn keep_awake(&self, host: &str) {
        // Knative counts any request, and this one needs no secret.
        let result = time::timeout(DEADLINE, self.fetch(format!("http://{host}/healthz"))).await;
        if let Err(error) = result.map_err(anyhow::Error::from).flatten() {
            warn!(event = "keep_awake_failed", host, %error, "cannot keep a node awake for its backlog");
        }
    }

    async fn report(&self, address: &str) -> Option<CacheReport> {
        match time::timeout(DEADLINE, self.fetch_report(address)).await {
            Ok(Ok(report)) => Some(report),
            Ok(Err(error)) => {
                debug!(address, %error, "cannot fetch the proxy's report");
                None
            }
            Err(_) => {
                debug!(address, "proxy report timed out");
                None
            }
        }
    }
}

impl ClusterProxies {
    /// Returns whether the proxy at `address` passes a `probe`: `healthz` or `readyz`.
    pub async fn passes(&self, address: &str, probe: &str) -> bool {
        matches!(
            time::timeout(DEADLINE, self.page(address, probe)).await,
            Ok(Ok(_))
        )
    }

    async fn fetch_report(&self, address: &str) -> anyhow::Result<CacheReport> {
        Ok(serde_json::from_slice(
            &self.page(address, "report").await?,
        )?)
    }

    async fn page(&self, address: &str, name: &str) -> anyhow::Result<Bytes> {
        let host = if address.contains(':') {
            format!("[{address}]")
        } else {
            address.to_owned()
        };
        self.fetch(format!("http://{host}:{ADMIN_PORT}/{name}"))
            .await
    }

    async fn fetch(&self, url: String) -> anyhow::Result<Bytes> {
        let uri: Uri = url.parse()?;
        let response = self.0.get(uri).await?;
        let status = response.status();
        anyhow::ensure!(status == StatusCode::OK, "unexpected HTTP status {status}");
        let body = Limited::new(response.into_body(), MAX_REPORT_BYTES)
            .collect()
            .await;
        let body = body.map_err(|error| anyhow::anyhow!(error))?;
        Ok(body.to_bytes())
    }
}
