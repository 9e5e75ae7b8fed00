//! Keeps a client from timing out while the status of its response is still unknown.
//!
//! HTTP/1.1 allows any number of interim responses, and each restarts a client's read timeout. They
//! have the status 100, because Python's `http.client` takes any other for the final one.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use http::{Request, Version, header::USER_AGENT};
use infinicache_host::clock;

pub(crate) const INTERIM_RESPONSE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

/// A third of the shortest default read timeout among the AWS SDKs.
const INTERVAL: Duration = Duration::from_secs(10);

/// The headers that reveal an HTTP proxy. Not every proxy forwards an interim response correctly.
const PROXY_HEADERS: [&str; 3] = ["forwarded", "via", "x-forwarded-for"];

/// The clients that are written in Go, whose older releases fail after five interim responses.
const GO_AGENTS: [&str; 4] = ["Go-http-client", "aws-sdk-go", "minio-go", "rclone"];

/// The extension of a request with which its handler asks for interim responses.
#[derive(Clone, Debug, Default)]
pub struct Heartbeat(Arc<AtomicBool>);

impl Heartbeat {
    /// Sends interim responses until the handler returns. The handler needs its own deadline.
    pub fn start(&self) {
        self.0.store(true, Relaxed);
    }

    /// Adds a heartbeat to `request`, if that is a change from a client that can take one.
    pub(crate) fn attach<B>(request: &mut Request<B>) -> Option<Self> {
        if request.method().is_safe() || request.version() != Version::HTTP_11 {
            return None;
        }
        let headers = request.headers();
        let agent = headers
            .get(USER_AGENT)
            .and_then(|agent| agent.to_str().ok());
        let is_go = agent.is_some_and(|agent| GO_AGENTS.iter().any(|name| agent.contains(name)));
        if is_go || PROXY_HEADERS.iter().any(|name| headers.contains_key(*name)) {
            return None;
        }
        let heartbeat = Self::default();
        request.extensions_mut().insert(heartbeat.clone());
        Some(heartbeat)
    }

    /// Awaits `handling`, and sets `is_due` whenever the connection should send an interim response.
    pub(crate) async fn during<T>(
        self,
        mut handling: impl Future<Output = T> + Unpin,
        is_due: &AtomicBool,
    ) -> T {
        loop {
            if let Some(response) = clock::within(INTERVAL, &mut handling).await {
                // From here on, it would land within the final response.
                is_due.store(false, Relaxed);
                return response;
            }
            // This needs no waker, because hyper flushes its socket after each poll of a handler.
            is_due.store(self.0.load(Relaxed), Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxies_and_go_clients_get_no_interim_responses() {
        for (name, value, expected) in [
            ("user-agent", "Boto3/1.40.0", true),
            ("user-agent", "aws-sdk-go-v2/1.30.0", false),
            ("x-forwarded-for", "192.0.2.1", false),
        ] {
            let mut request = Request::put("/").header(name, value).body(()).unwrap();
            assert_eq!(Heartbeat::attach(&mut request).is_some(), expected);
            *request.version_mut() = Version::HTTP_10;
            assert!(Heartbeat::attach(&mut request).is_none());
        }
    }
}
