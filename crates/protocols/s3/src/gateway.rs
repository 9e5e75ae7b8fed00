//! Answers S3 requests.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use infinicache_http::{Handler, Request, Response, Store};

use crate::options::S3Options;

/// The S3 API of a cache.
pub struct Gateway;

impl Gateway {
    /// Creates the gateway.
    pub fn new(_: &S3Options, _: Store) -> anyhow::Result<Arc<Self>> {
        Ok(Arc::new(Self))
    }

    /// Reloads the key file when it changes. Never returns.
    pub async fn follow_keys(self: Arc<Self>) {
        std::future::pending().await
    }
}

impl Handler for Gateway {
    fn handle(self: Arc<Self>, _: Request) -> BoxFuture<'static, Response> {
        let mut response = Response::default();
        *response.status_mut() = http::StatusCode::NOT_IMPLEMENTED;
        Box::pin(async { response })
    }
}
