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

/// The clients that are known to skip any number of interim responses. Others take one for the final
/// response, or limit their number.
const AGENTS: [&str; 4] = ["Botocore/", "botocore/", "aws-cli/", "infinicache/"];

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
        let is_known = agent.is_some_and(|agent| AGENTS.iter().any(|name| agent.contains(name)));
        if !is_known || PROXY_HEADERS.iter().any(|name| headers.contains_key(*name)) {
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
    fn only_known_clients_without_a_proxy_get_interim_responses() {
        for (agent, expected) in [
            ("Boto3/1.40.0 Botocore/1.40.0", true),
            ("aws-sdk-go-v2/1.30.0", false),
            ("", false),
        ] {
            let request = || Request::put("/").header(USER_AGENT, agent);
            let gets_them = |request: http::request::Builder| {
                Heartbeat::attach(&mut request.body(()).unwrap()).is_some()
            };
            assert_eq!(gets_them(request()), expected);
            assert!(!gets_them(request().header("via", "1.1 ingress")));
            assert!(!gets_them(request().version(Version::HTTP_10)));
        }
    }
}
