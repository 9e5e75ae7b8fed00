//! Decides how to treat an HTTP request from its head, without I/O.

use std::time::{Duration, Instant};

use infinicache_wire::cache_report::is_http_probe;

/// The size in bytes from which an incomplete head is left to the proxy.
pub(crate) const MAX_HEAD: usize = 16 << 10;

/// The number of headers beyond which a request is left to the proxy.
const MAX_HEADERS: usize = 100;

/// How long a request waits for the cache. Many clients time out after 30 s.
const HOLD_TIMEOUT: Duration = Duration::from_secs(25);

/// How long after the start of a wake registry requests are held. The runtime can fall back to the
/// registry, and may be pulling the image of the proxy that it waits for, one request after another.
const REGISTRY_HOLD_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) const PROBE_RESPONSE: &[u8] =
    b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";

pub(crate) const BAD_REQUEST: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";

/// The API that an HTTP port serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpApi {
    /// The S3 gateway.
    S3,
    /// The mirrors of model hubs and container registries.
    Mirror,
}

impl HttpApi {
    /// Returns a 503 response with `message`, which must need no escaping in XML and JSON.
    pub(crate) fn unavailable(self, message: &str, has_body: bool) -> Vec<u8> {
        let (content_type, body) = match self {
            Self::S3 => (
                "application/xml",
                format!(
                    "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n\
                     <Error><Code>ServiceUnavailable</Code><Message>{message}</Message></Error>"
                ),
            ),
            // Hub clients read `error`, and registry clients read `errors`.
            Self::Mirror => (
                "application/json",
                format!(
                    r#"{{"error":"{message}","errors":[{{"code":"UNAVAILABLE","message":"{message}"}}]}}"#
                ),
            ),
        };
        let (length, body) = (body.len(), if has_body { &*body } else { "" });
        format!(
            "HTTP/1.1 503 Service Unavailable\r\ncontent-type: {content_type}\r\n\
             content-length: {length}\r\nretry-after: 1\r\nconnection: close\r\n\r\n{body}"
        )
        .into_bytes()
    }
}

/// The result of parsing the start of a client's input.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Head {
    /// More input is needed.
    Incomplete,
    /// Input that is not HTTP/1.
    Invalid,
    /// A health check.
    Probe,
    /// A request that needs the cache.
    Request(Held),
}

/// How a request is held and forwarded.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Held {
    /// True for a request to a container registry.
    is_registry: bool,
    /// True for `HEAD`, whose response has no body.
    pub(crate) is_head: bool,
    /// True if the client needs interim responses, because it times out after 10 s of silence.
    /// Only `huggingface_hub` gets them: some other clients fail on an unexpected one.
    pub(crate) needs_interim: bool,
    /// The offset at which a `Connection` header can be added without breaking a signature.
    headers_end: Option<usize>,
}

impl Held {
    /// For input whose content is unknown.
    pub(crate) const OPAQUE: Self = Self {
        is_registry: false,
        is_head: false,
        needs_interim: false,
        headers_end: None,
    };

    /// Returns until when a request that arrives `now` may wait for the cache.
    pub(crate) fn deadline(&self, now: Instant, waking_since: Option<Instant>) -> Instant {
        if self.is_registry {
            waking_since.unwrap_or(now) + REGISTRY_HOLD_TIMEOUT
        } else {
            now + HOLD_TIMEOUT
        }
    }

    /// Makes the proxy close the connection after the request in `received`, so that the client
    /// sends its next one to a proxy directly.
    pub(crate) fn end_connection(&self, received: &mut Vec<u8>) {
        if let Some(at) = self.headers_end {
            received.splice(at..at, *b"connection: close\r\n");
        }
    }
}

/// Parses the head of the first request in `received`.
pub(crate) fn parse(received: &[u8], api: HttpApi) -> Head {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut request = httparse::Request::new(&mut headers);
    let length = match request.parse(received) {
        Ok(httparse::Status::Complete(length)) => length,
        Ok(httparse::Status::Partial) if received.len() < MAX_HEAD => return Head::Incomplete,
        Ok(httparse::Status::Partial) | Err(httparse::Error::TooManyHeaders) => {
            return Head::Request(Held::OPAQUE);
        }
        Err(_) => return Head::Invalid,
    };
    let header = |name: &str| {
        let mut headers = request.headers.iter();
        let found = headers.find(|it| it.name.eq_ignore_ascii_case(name))?;
        Some(String::from_utf8_lossy(found.value))
    };
    let (method, target) = (request.method.unwrap_or(""), request.path.unwrap_or(""));
    let (agent, signature) = (
        header("user-agent").unwrap_or_default(),
        header("authorization"),
    );
    if signature.is_none() && is_http_probe(method, target, &agent) {
        return Head::Probe;
    }
    let is_mirror = api == HttpApi::Mirror;
    let is_signed = header("connection").is_some()
        && (target.contains("connection") || signature.is_some_and(|it| it.contains("connection")));
    let empty_line = 1 + usize::from(received[..length].ends_with(b"\r\n"));
    Head::Request(Held {
        is_registry: is_mirror && target.starts_with("/v2/"),
        is_head: method == "HEAD",
        needs_interim: is_mirror && request.version == Some(1) && agent.contains("hf_hub/"),
        headers_end: (!is_signed).then_some(length - empty_line),
    })
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    fn forwarded(text: &str) -> String {
        let mut received = text.as_bytes().to_vec();
        let Head::Request(held) = parse(&received, HttpApi::S3) else {
            panic!("{text}");
        };
        held.end_connection(&mut received);
        String::from_utf8(received).unwrap()
    }

    #[test]
    fn health_checks_are_probes_unless_they_are_signed() {
        for (head, is_probe) in [
            ("GET /healthz HTTP/1.1", true),
            ("OPTIONS / HTTP/1.0", true),
            ("GET /v2/ HTTP/1.1\r\nUser-Agent: kube-probe/1.32", true),
            ("GET /healthz HTTP/1.1\r\nAuthorization: AWS a:b", false),
            ("GET /healthz?list-type=2 HTTP/1.1", false),
            ("PUT /healthz HTTP/1.1", false),
            ("GET / HTTP/1.1\r\nUser-Agent: curl/8", false),
        ] {
            let parsed = parse(format!("{head}\r\n\r\n").as_bytes(), HttpApi::S3);
            assert_eq!(parsed == Head::Probe, is_probe, "{head}");
        }
    }

    #[test]
    fn connection_header_is_added_unless_it_is_signed() {
        assert_eq!(
            forwarded("PUT /a/b HTTP/1.1\r\nHost: c\r\n\r\nbody"),
            "PUT /a/b HTTP/1.1\r\nHost: c\r\nconnection: close\r\n\r\nbody"
        );
        assert_eq!(
            forwarded("GET /a HTTP/1.1\n\n"),
            "GET /a HTTP/1.1\nconnection: close\r\n\n"
        );
        let signed = "GET /a HTTP/1.1\r\nConnection: keep-alive\r\n\
                      Authorization: AWS4-HMAC-SHA256 SignedHeaders=connection;host\r\n\r\n";
        let many = format!("GET /a HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(101));
        let long = format!("GET /{}", "a".repeat(MAX_HEAD));
        for unchanged in [signed, &many, &long] {
            assert_eq!(forwarded(unchanged), unchanged);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn forwarded_request_is_still_a_request(
            head in "(\r?\n)?(GET|HEAD) /a[!-~]{0,9} HTTP/1\\.[01]\r?\n([a-z]{1,9}: [ -~]{0,9}\r?\n){0,3}",
            end in "\r?\n",
        ) {
            prop_assert_eq!(parse(head.as_bytes(), HttpApi::S3), Head::Incomplete);
            let expected = format!("{head}connection: close\r\n{end}body");
            prop_assert_eq!(forwarded(&format!("{head}{end}body")), expected);
        }
    }
}
