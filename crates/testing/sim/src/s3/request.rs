//! Sends one request about a bucket, on its own simulated connection.

use std::{future::pending, net::SocketAddr};

use bytes::Bytes;
use http::{HeaderMap, request::Builder};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use infinicache_socket::simulation;
use tracing::info;

use crate::history::{BUCKET, Completion};

/// A request that has not been sent.
pub(crate) struct Request {
    head: Builder,
    body: Bytes,
}

/// A successful response.
pub(crate) struct Response {
    headers: HeaderMap,
    pub(crate) body: Vec<u8>,
}

/// The reason why a request has not succeeded.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The gateway could not be reached.
    NotSent,
    /// The connection broke before the response ended.
    Broken,
    /// The response has this error code, or this status if it has no body.
    Error(String),
}

impl Request {
    /// Creates a request. `target` is a key, a query, or both.
    pub(crate) fn new(method: &str, target: &str) -> Self {
        Self::in_bucket(method, BUCKET, target)
    }

    pub(crate) fn in_bucket(method: &str, bucket: &str, target: &str) -> Self {
        let head = http::Request::builder()
            .method(method)
            .uri(format!("/{bucket}/{target}"));
        Self {
            head: head.header("host", "localhost"),
            body: Bytes::new(),
        }
    }

    pub(crate) fn header(self, name: &str, value: &str) -> Self {
        let head = self.head.header(name, value);
        Self { head, ..self }
    }

    pub(crate) fn body(self, body: impl Into<Bytes>) -> Self {
        let body = body.into();
        let request = self.header("content-length", &body.len().to_string());
        Self { body, ..request }
    }

    pub(crate) async fn send(self, gateway: SocketAddr) -> Result<Response, Failure> {
        let request = self.head.body(Full::new(self.body));
        let request = request.expect("the request is valid");
        let line = format!("{} {}", request.method(), request.uri());
        let stream = simulation::connect(gateway).await;
        let stream = TokioIo::new(stream.map_err(|_| Failure::NotSent)?);
        let (mut sender, connection) = http1::handshake(stream).await?;
        let exchange = async {
            let (head, body) = sender.send_request(request).await?.into_parts();
            let response = Response {
                headers: head.headers,
                body: body.collect().await?.to_bytes().into(),
            };
            // A slow operation has the status 200 even if it fails.
            let is_xml = response.header("content-type") == "application/xml";
            match is_xml.then(|| response.elements("Code").pop()).flatten() {
                Some(code) => {
                    info!(
                        code,
                        reason = response.elements("Message").concat(),
                        "{line} has failed"
                    );
                    Err(Failure::Error(code))
                }
                None if head.status.is_success() => Ok(response),
                None => Err(Failure::Error(head.status.as_str().into())),
            }
        };
        let result = tokio::select! {
            biased;
            result = exchange => result,
            // The exchange gets any error of the connection.
            result = async { drop(connection.await); pending().await } => result,
        };
        info!(%gateway, failure = ?result.as_ref().err(), "{line}");
        result
    }
}

impl Response {
    /// Returns a header, which is empty if it is missing.
    pub(crate) fn header(&self, name: &str) -> &str {
        let value = self.headers.get(name).and_then(|it| it.to_str().ok());
        value.unwrap_or_default()
    }

    /// Returns the texts of the XML elements called `name`.
    pub(crate) fn elements(&self, name: &str) -> Vec<String> {
        let document = String::from_utf8_lossy(&self.body);
        let (start, end) = (format!("<{name}>"), format!("</{name}>"));
        let texts = document.split(&start).skip(1);
        let texts = texts.filter_map(|it| it.split_once(&end));
        texts.map(|it| it.0.replace("&quot;", "\"")).collect()
    }

    /// Returns the ETag in the headers, or else in the document.
    pub(crate) fn etag(&self) -> String {
        match self.header("etag") {
            "" => self.elements("ETag").pop().unwrap_or_default(),
            etag => etag.to_owned(),
        }
    }
}

impl Failure {
    /// Returns whether the response has one of the error `codes`.
    pub(crate) fn is(&self, codes: &[&str]) -> bool {
        matches!(self, Self::Error(code) if codes.contains(&code.as_str()))
    }

    /// Returns the outcome of a request that may have changed its key, or an error if no fault
    /// explains the response.
    pub(crate) fn of_change(&self) -> Result<Completion, String> {
        match self {
            Self::NotSent => Ok(Completion::Failed),
            Self::Broken => Ok(Completion::Unknown),
            _ if self.is(&["ServiceUnavailable", "SlowDown", "503"]) => Ok(Completion::Unknown),
            // A part or an upload can be lost or evicted like any value.
            _ if self.is(&["InsufficientStorage", "InvalidPart", "NoSuchUpload"]) => {
                Ok(Completion::Failed)
            }
            Self::Error(code) => Err(format!("unexpected S3 error {code}")),
        }
    }

    /// Returns the outcome of a request that cannot have changed its key.
    pub(crate) fn without_change(&self) -> Result<Completion, String> {
        self.of_change().map(|_| Completion::Failed)
    }
}

impl From<hyper::Error> for Failure {
    fn from(_: hyper::Error) -> Self {
        Self::Broken
    }
}
