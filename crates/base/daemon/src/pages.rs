//! The admin HTTP server: health probes, metrics and the [`status`] page.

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

/// Serves `routes` until `shutdown` completes, with a small limit on concurrent connections.
///
/// # Errors
///
/// Fails if the listener fails permanently.
pub async fn serve(
    listener: Arc<Listener>,
    routes: Router,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> std::io::Result<()> {
    axum::serve(Bounded::new(listener), routes)
        .with_graceful_shutdown(shutdown)
        .await
}

/// Returns a response with `text` as Prometheus metrics.
pub fn metrics(text: String) -> Response {
    ([(header::CONTENT_TYPE, exposition::CONTENT_TYPE)], text).into_response()
}
