//! Tells the client library which port it has reached, and which others the process has.

use http::{HeaderValue, Method, StatusCode, header::USER_AGENT};
use infinicache_wire::ports::{FOR_S3_HEADER, OWN_PORT_HEADER, PORTS_HEADER, Ports, QUERY};

/// What a server says about the ports of its process.
#[derive(Clone, Copy, Debug, Default)]
pub struct Announcement {
    /// All client ports of the process.
    pub ports: Ports,
    /// True if this server is the mirror, and false if it is the S3 gateway.
    pub is_mirror: bool,
}

impl Announcement {
    /// Returns the status of the empty response to a request that the handler must not get.
    pub(crate) fn intercept<B>(self, request: &http::Request<B>) -> Option<StatusCode> {
        if is_query(request) {
            Some(StatusCode::OK)
        } else if self.is_mirror && request.headers().contains_key(FOR_S3_HEADER) {
            Some(StatusCode::MISDIRECTED_REQUEST)
        } else {
            None
        }
    }

    /// Returns whether the response to `request` gets the headers. Other clients have no use for them.
    pub(crate) fn is_wanted<B>(request: &http::Request<B>) -> bool {
        let agent = request.headers().get(USER_AGENT);
        agent.is_some_and(|agent| agent.as_bytes().starts_with(b"infinicache/"))
            || is_query(request)
    }

    /// Returns the headers for the responses of the listener on `port`.
    pub(crate) fn headers(self, port: Option<u16>) -> [(&'static str, HeaderValue); 2] {
        let mut own = Ports::default();
        if self.is_mirror {
            own.mirror = port;
        } else {
            own.s3 = port;
        }
        let value = |ports: Ports| ports.to_string().try_into().expect("the text is ASCII");
        [
            (PORTS_HEADER, value(self.ports)),
            (OWN_PORT_HEADER, value(own)),
        ]
    }
}

fn is_query<B>(request: &http::Request<B>) -> bool {
    request.method() == Method::HEAD && request.uri().query() == Some(QUERY)
}
