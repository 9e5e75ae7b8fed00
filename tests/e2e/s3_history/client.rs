//! An S3 client that never repeats a request, so that each is one operation of the history.

use std::{fmt::Write, net::SocketAddr, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, Request};
use http_body_util::{BodyExt, Full};
use hyper_util::{
    client::legacy::{self, connect::HttpConnector},
    rt::TokioExecutor,
};
use tokio::time;

/// The size of each part of an upload except the last.
pub(super) const PART_BYTES: usize = 5 << 20;

/// How long a request may take before its outcome counts as unknown.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The client of one gateway.
#[derive(Clone)]
pub(super) struct Client {
    http: legacy::Client<HttpConnector, Full<Bytes>>,
    gateway: SocketAddr,
}

/// A successful response.
pub(super) struct Response {
    headers: HeaderMap,
    pub(super) body: Bytes,
}

/// The reason why a request has not succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    NoSuchKey,
    PreconditionFailed,
    /// The key is unchanged.
    Failed,
    /// The request may have taken effect.
    Unknown,
}

impl Client {
    pub(super) fn new(gateway: SocketAddr) -> Self {
        let http = legacy::Client::builder(TokioExecutor::new()).build_http();
        Self { http, gateway }
    }

    /// Sends a request for `target`, which starts with a bucket.
    ///
    /// # Panics
    ///
    /// If no fault explains the response.
    pub(super) async fn send(
        &self,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<Response, Failure> {
        let url = format!("http://{}/{target}", self.gateway);
        let mut request = Request::builder().method(method).uri(url);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Full::new(body)).unwrap();
        let exchange = async {
            let (head, body) = match self.http.request(request).await {
                Ok(response) => response.into_parts(),
                Err(error) if error.is_connect() => return Err(Failure::Failed),
                Err(_) => return Err(Failure::Unknown),
            };
            let body = body.collect().await.map_err(|_| Failure::Unknown)?;
            let (headers, body) = (head.headers, body.to_bytes());
            Ok((head.status, Response { headers, body }))
        };
        let exchanged = time::timeout(TIMEOUT, exchange).await;
        let (status, response) = exchanged.map_err(|_| Failure::Unknown)??;
        // A slow operation has the status 200 even if it fails.
        let is_xml = response.header("content-type") == Some("application/xml");
        match is_xml
            .then(|| response.element("Code"))
            .flatten()
            .as_deref()
        {
            None if status.is_success() => Ok(response),
            Some("NoSuchKey") => Err(Failure::NoSuchKey),
            Some("PreconditionFailed") => Err(Failure::PreconditionFailed),
            Some("ServiceUnavailable" | "SlowDown" | "RequestTimeout") => Err(Failure::Unknown),
            _ => panic!("{method} {target}: {status}: {:?}", response.body),
        }
    }

    /// Writes an object with a multipart upload. `headers` are those of its completion.
    pub(super) async fn upload(
        &self,
        key: &str,
        headers: &[(&str, &str)],
        bytes: Bytes,
    ) -> Result<Response, Failure> {
        let target = format!("{key}?uploads");
        let created = self.send("POST", &target, &[], Bytes::new()).await;
        let id = created.map_err(|_| Failure::Failed)?.element("UploadId");
        let upload = format!("{key}?uploadId={}", id.unwrap());
        let mut parts = String::new();
        for (number, part) in (1..).zip(bytes.chunks(PART_BYTES)) {
            let target = format!("{upload}&partNumber={number}");
            let stored = self.send("PUT", &target, &[], bytes.slice_ref(part)).await;
            let etag = stored.map_err(|_| Failure::Failed)?.etag();
            let fields = format!("<PartNumber>{number}</PartNumber><ETag>{etag}</ETag>");
            write!(parts, "<Part>{fields}</Part>").unwrap();
        }
        let document = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
        self.send("POST", &upload, headers, document.into()).await
    }
}

impl Response {
    pub(super) fn etag(&self) -> String {
        self.header("etag").unwrap().to_owned()
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|it| it.to_str().unwrap())
    }

    /// Returns the text of the first XML element called `name`.
    fn element(&self, name: &str) -> Option<String> {
        let document = str::from_utf8(&self.body).ok()?;
        let rest = document.split_once(&format!("<{name}>"))?.1;
        Some(rest.split_once('<')?.0.to_owned())
    }
}
