//! A replica's admin port. It serves probes and metrics in any role, and adds the leader's pages
//! and metrics during a term.

use std::sync::Arc;

use axum::{
    Json, Router,
    body::{Body, to_bytes},
    extract::{Request, State},
    http::StatusCode,
    response::{IntoResponse, Response},
    routing::get,
};
use infinicache_daemon::{exposition, pages::status, process_metrics};
use infinicache_engine::HotCache;
use infinicache_host::watch;
use infinicache_remote::LeaderClient;
use infinicache_store::StoreMetrics;
use infinicache_wire::cache_report::{CacheReport, ClosedReason};
use prometheus_client::registry::Registry;
use tower::ServiceExt;

use super::{metrics::Metrics, readiness::Readiness, status::Status};
use crate::{Certificate, hot_cache};

/// The maximum size of a term's metrics, in bytes. Each node adds a few hundred bytes per metric.
const MAX_METRICS: usize = 16 << 20;

/// The state that the handlers read.
#[derive(Clone, Debug)]
pub(crate) struct AdminPages {
    pub(crate) own: watch::Receiver<Status>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) hot_cache: HotCache,
    pub(crate) store_metrics: StoreMetrics,
    pub(crate) leader: watch::Receiver<Option<LeaderClient>>,
    /// The routes of the current term, if there is one.
    pub(crate) term: watch::Receiver<Option<Router>>,
    pub(crate) readiness: Readiness,
    pub(crate) certificate: Option<Certificate>,
    /// The metrics of the HTTP ports.
    pub(crate) gateway: Arc<Registry>,
}

pub(crate) fn routes(admin: AdminPages) -> Router {
    Router::new()
        .route("/", get(status_page))
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(ready))
        .route("/metrics", get(metrics))
        .route("/report", get(report))
        .with_state(admin)
}

async fn ready(State(admin): State<AdminPages>) -> Response {
    match admin.readiness.unready_reason() {
        None => "ready\n".into_response(),
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response(),
    }
}

/// Serves the cache report. A follower reports only that it is following.
async fn report(State(admin): State<AdminPages>, request: Request) -> Response {
    let Some(routes) = admin.term.borrow() else {
        return Json(CacheReport {
            closed: Some(ClosedReason::Following),
            ..CacheReport::default()
        })
        .into_response();
    };
    routes.oneshot(request).await.into_response()
}

/// Serves the status page.
async fn status_page(State(admin): State<AdminPages>, request: Request) -> Response {
    match admin.term.borrow() {
        Some(routes) => routes.oneshot(request).await.into_response(),
        None => status::follower_page(admin.leader.borrow().as_ref().map(LeaderClient::address)),
    }
}

async fn metrics(State(admin): State<AdminPages>, request: Request) -> Response {
    let mut text = match admin.term.borrow() {
        Some(routes) => text_of(routes.oneshot(request).await.into_response()).await,
        None => follower_metrics(&admin),
    };
    text += &admin.metrics.render(admin.own.borrow().role.kind());
    text += &exposition::text(&admin.gateway);
    text.extend(admin.certificate.as_ref().map(Certificate::metrics));
    infinicache_daemon::pages::metrics(text)
}

/// Returns the metrics that a term's routes include while there is one.
fn follower_metrics(admin: &AdminPages) -> String {
    let mut registry = Registry::with_prefix("infinicache_proxy");
    admin.store_metrics.origins().register(&mut registry);
    process_metrics() + &hot_cache::metrics(&admin.hot_cache) + &exposition::text(&registry)
}

async fn text_of(response: Response<Body>) -> String {
    let body = to_bytes(response.into_body(), MAX_METRICS).await;
    String::from_utf8_lossy(&body.unwrap_or_default()).into_owned()
}
