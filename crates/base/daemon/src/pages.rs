//! Pages for operators over HTTP: probes, metrics, and the [`status`] of a cache.

mod bounded;
mod html;
pub mod status;

use std::sync::Arc;

use axum::{
    Router,
    http::header,
    response::{IntoResponse, Response},
};
use infinicache_socket::Listener;

use self::bounded::Bounded;
use crate::exposition;

/// Serves pages until `shutdown` completes: few connections at a time.
///
/// # Errors
///
/// If the listener fails for good.
pub async fn serve(
    listener: Arc<Listener>,
    routes: Router,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> std::io::Result<()> {
    axum::serve(Bounded::new(listener), routes)
        .with_graceful_shutdown(shutdown)
        .await
}

/// Metrics, as Prometheus reads them.
pub fn metrics(text: String) -> Response {
    ([(header::CONTENT_TYPE, exposition::CONTENT_TYPE)], text).into_response()
}
