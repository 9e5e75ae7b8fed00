//! Proxies are asked how their cache is.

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
use tracing::debug;

/// How long a proxy may take.
const DEADLINE: Duration = Duration::from_secs(2);

/// Most bytes of a report: 500 nodes are some 150 KB.
const LONGEST: usize = 4 << 20;

/// Who can be asked.
pub trait Proxies: Send + Sync + 'static {
    /// What the proxy at an address tells; none, if it does not answer.
    fn report(&self, address: &str) -> impl Future<Output = Option<CacheReport>> + Send;
}

/// The proxies of a cluster, by the addresses of their pods.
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
    async fn report(&self, address: &str) -> Option<CacheReport> {
        match time::timeout(DEADLINE, self.ask(address)).await {
            Ok(Ok(report)) => Some(report),
            Ok(Err(error)) => {
                debug!(address, %error, "proxy does not tell how its cache is");
                None
            }
            Err(_) => {
                debug!(address, "proxy does not answer in time");
                None
            }
        }
    }
}

impl ClusterProxies {
    /// Whether a proxy answers clients.
    pub async fn is_ready(&self, address: &str) -> bool {
        matches!(
            time::timeout(DEADLINE, self.page(address, "readyz")).await,
            Ok(Ok(_))
        )
    }

    async fn ask(&self, address: &str) -> anyhow::Result<CacheReport> {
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
        let uri: Uri = format!("http://{host}:{ADMIN_PORT}/{name}").parse()?;
        let response = self.0.get(uri).await?;
        let status = response.status();
        anyhow::ensure!(status == StatusCode::OK, "it answers {status}");
        let body = Limited::new(response.into_body(), LONGEST).collect().await;
        let body = body.map_err(|error| anyhow::anyhow!(error))?;
        Ok(body.to_bytes())
    }
}
