//! A simulated origin, whose objects all change at once, and whose responses are slow or fail.

use std::{
    fs,
    ops::Range,
    sync::atomic::{AtomicU8, Ordering::Relaxed},
    time::Duration,
};

use async_trait::async_trait;
use futures_util::{StreamExt, stream};
use infinicache_host::simulation::range;
use infinicache_origin::{
    OriginError, StatusCode,
    source::{Request, Response, Source, empty_response},
};
use tempfile::NamedTempFile;
use tokio::time::sleep;

use crate::draw::chance;

/// The size of a page, and of every object. A front reads an object of this size itself.
pub(crate) const PAGE_BYTES: u64 = 16 << 10;
pub(crate) const OBJECT_BYTES: u64 = 10 * PAGE_BYTES + 7;

/// The origin of the keys `origin/*`. The object `sequential` has neither ranges nor an ETag.
#[derive(Debug)]
pub(crate) struct SimulatedOrigin {
    /// The current version, which is the value of every byte.
    pub(crate) version: AtomicU8,
    pub(crate) policies: NamedTempFile,
}

impl SimulatedOrigin {
    pub(crate) fn new() -> Self {
        let policies = NamedTempFile::new().expect("a temporary file");
        fs::write(&policies, "origin/* origin=http://origin/{key} ttl=5s")
            .expect("a writable file");
        Self {
            version: 1.into(),
            policies,
        }
    }
}

#[async_trait]
impl Source for SimulatedOrigin {
    async fn send(&self, request: &Request) -> Result<Response, OriginError> {
        sleep(Duration::from_millis(range(1, 150))).await;
        if chance(5) {
            return Ok(empty_response(StatusCode::SERVICE_UNAVAILABLE));
        }
        let version = self.version.load(Relaxed);
        let body = |range: Range<u64>| {
            let half = (range.end - range.start) as usize / 2;
            let rest = vec![version; (range.end - range.start) as usize - half];
            let broken = OriginError::Unavailable("connection reset".into());
            let rest = if chance(10) {
                Err(broken)
            } else {
                Ok(rest.into())
            };
            stream::iter([Ok(vec![version; half].into()), rest]).boxed()
        };
        if request.name != "sequential" {
            return Ok(request.respond(&format!("\"{version}\""), OBJECT_BYTES, body));
        }
        let mut response = Request::default().respond("none", OBJECT_BYTES, body);
        response.headers_mut().remove("etag");
        Ok(response)
    }
}
