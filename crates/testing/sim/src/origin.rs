//! A simulated origin, whose objects all change at once, and whose responses are slow or may fail.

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

/// The `revalidate-after` of a reliable origin.
pub(crate) const REVALIDATE_AFTER: Duration = Duration::from_millis(500);

/// The origin of the keys `origin/*`. The object `sequential` has neither ranges nor an ETag.
#[derive(Debug)]
pub(crate) struct SimulatedOrigin {
    /// The current version, which is the value of every byte.
    pub(crate) version: AtomicU8,
    pub(crate) policies: NamedTempFile,
    is_reliable: bool,
}

impl SimulatedOrigin {
    /// Returns an origin whose responses sometimes fail.
    pub(crate) fn unreliable() -> Self {
        Self::new("ttl=5s", false)
    }

    /// Returns an origin that always responds, and is revalidated after [`REVALIDATE_AFTER`].
    pub(crate) fn reliable() -> Self {
        let settings = format!("ttl=3s revalidate-after={}ms", REVALIDATE_AFTER.as_millis());
        Self::new(&settings, true)
    }

    fn new(settings: &str, is_reliable: bool) -> Self {
        let policies = NamedTempFile::new().expect("a temporary file");
        let policy = format!("origin/* origin=http://origin/{{key}} {settings}");
        fs::write(&policies, policy).expect("a writable file");
        Self {
            version: 1.into(),
            policies,
            is_reliable,
        }
    }
}

#[async_trait]
impl Source for SimulatedOrigin {
    async fn send(&self, request: &Request) -> Result<Response, OriginError> {
        sleep(Duration::from_millis(range(1, 150))).await;
        if !self.is_reliable && chance(5) {
            return Ok(empty_response(StatusCode::SERVICE_UNAVAILABLE));
        }
        let version = self.version.load(Relaxed);
        if self.is_reliable {
            // Responses overtake each other.
            sleep(Duration::from_millis(range(0, 100))).await;
        }
        let body = |range: Range<u64>| {
            let half = (range.end - range.start) as usize / 2;
            let rest = vec![version; (range.end - range.start) as usize - half];
            let broken = OriginError::Unavailable("connection reset".into());
            let rest = if !self.is_reliable && chance(10) {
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
