//! An S3 client with one method for each step of a multipart upload.

use std::{fmt::Write, net::SocketAddr, ops::Range};

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use tokio::time;

use crate::{cluster::WAIT_TIMEOUT, values::Value};

/// The size of each part except the last.
pub(crate) const PART: u64 = 5 << 20;

/// The client of one gateway. Methods that return no error panic instead.
#[derive(Clone, Copy)]
pub(crate) struct S3(SocketAddr);

/// A multipart upload.
pub(crate) struct Upload {
    s3: S3,
    target: String,
    etags: Vec<String>,
}

/// Returns the text of the first XML element called `name`.
fn element(response: &Response<Bytes>, name: &str) -> Option<String> {
    response
        .headers()
        .get("content-type")
        .filter(|it| *it == "application/xml")?;
    let document = str::from_utf8(response.body()).unwrap();
    let rest = document.split_once(&format!("<{name}>"))?.1;
    Some(rest.split_once('<')?.0.replace("&quot;", "\""))
}

fn etag(response: &Response<Bytes>) -> String {
    let header = || response.headers()["etag"].to_str().unwrap().to_owned();
    element(response, "ETag").unwrap_or_else(header)
}

fn range_header(range: Range<u64>) -> String {
    format!("bytes={}-{}", range.start, range.end - 1)
}

impl S3 {
    pub(crate) fn new(gateway: SocketAddr) -> Self {
        Self(gateway)
    }

    /// Sends a request on a new connection. An error is S3's code.
    pub(crate) async fn send(
        self,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: Vec<u8>,
    ) -> Result<Response<Bytes>, String> {
        let url = format!("http://{}/{target}", self.0);
        let mut request = Request::builder().method(method).uri(url);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Full::new(Bytes::from(body))).unwrap();
        let exchange = async {
            let client = Client::builder(TokioExecutor::new()).build_http();
            let (head, body) = client.request(request).await.unwrap().into_parts();
            Response::from_parts(head, body.collect().await.unwrap().to_bytes())
        };
        let response = time::timeout(WAIT_TIMEOUT, exchange).await.unwrap();
        element(&response, "Code").map_or(Ok(response), Err)
    }

    /// Stores an object with one request, and returns its ETag.
    pub(crate) async fn put(self, key: &str, value: &Value) -> String {
        etag(&self.send("PUT", key, &[], value.bytes()).await.unwrap())
    }

    pub(crate) async fn get(self, key: &str) -> Option<Value> {
        match self.send("GET", key, &[], Vec::new()).await {
            Err(code) if code == "NoSuchKey" => None,
            response => Some(Value::of(response.unwrap().body())),
        }
    }

    pub(crate) async fn get_range(self, key: &str, range: Range<u64>) -> Bytes {
        let headers = [("range", &*range_header(range))];
        let response = self.send("GET", key, &headers, Vec::new()).await;
        response.unwrap().into_body()
    }

    pub(crate) async fn delete(self, key: &str) {
        self.send("DELETE", key, &[], Vec::new()).await.unwrap();
    }

    /// Copies an object, and returns the ETag of the copy.
    pub(crate) async fn copy(self, source: &str, key: &str) -> String {
        let headers = [("x-amz-copy-source", source)];
        etag(&self.send("PUT", key, &headers, Vec::new()).await.unwrap())
    }

    pub(crate) async fn create(self, key: &str) -> Upload {
        let target = format!("{key}?uploads");
        let created = self.send("POST", &target, &[], Vec::new()).await.unwrap();
        Upload {
            s3: self,
            target: format!("{key}?uploadId={}", element(&created, "UploadId").unwrap()),
            etags: Vec::new(),
        }
    }

    /// Returns an unfinished upload with all parts of `value`.
    pub(crate) async fn upload_parts(self, key: &str, value: &Value) -> Upload {
        let mut upload = self.create(key).await;
        for _ in 0..value.size.div_ceil(PART) {
            upload.add_part(value).await.unwrap();
        }
        upload
    }

    /// Stores an object in parts, and returns its ETag.
    pub(crate) async fn upload(self, key: &str, value: &Value) -> String {
        self.upload_parts(key, value)
            .await
            .complete()
            .await
            .unwrap()
    }
}

impl Upload {
    pub(crate) fn parts(&self) -> u64 {
        self.etags.len() as u64
    }

    /// Uploads the next part of `value`.
    pub(crate) async fn add_part(&mut self, value: &Value) -> Result<(), String> {
        let start = self.parts() * PART;
        self.send_part(&[], value.part(start, start + PART)).await
    }

    /// Sends `count` parts concurrently, and returns how many were stored.
    pub(crate) async fn add_parts_concurrently(self, count: u64) -> usize {
        let send = async |number| {
            let target = format!("{}&partNumber={number}", self.target);
            self.s3
                .send("PUT", &target, &[], vec![0; PART as usize])
                .await
        };
        let results = futures_util::future::join_all((1..=count).map(send)).await;
        results.into_iter().flatten().count()
    }

    /// Makes `range` of `source` the next part.
    pub(crate) async fn copy_part(&mut self, source: &str, range: Range<u64>) {
        let headers = [
            ("x-amz-copy-source", source),
            ("x-amz-copy-source-range", &range_header(range)),
        ];
        self.send_part(&headers, Vec::new()).await.unwrap();
    }

    async fn send_part(&mut self, headers: &[(&str, &str)], body: Vec<u8>) -> Result<(), String> {
        let target = format!("{}&partNumber={}", self.target, self.parts() + 1);
        let response = self.s3.send("PUT", &target, headers, body).await?;
        self.etags.push(etag(&response));
        Ok(())
    }

    /// Leaves the last part out of the completion.
    pub(crate) fn omit_last_part(&mut self) {
        self.etags.pop();
    }

    /// Completes the upload, and returns the object's ETag.
    pub(crate) async fn complete(&self) -> Result<String, String> {
        let mut parts = String::new();
        for (number, etag) in (1..).zip(&self.etags) {
            let fields = format!("<PartNumber>{number}</PartNumber><ETag>{etag}</ETag>");
            write!(parts, "<Part>{fields}</Part>").unwrap();
        }
        let document = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
        let response = self.s3.send("POST", &self.target, &[], document.into());
        Ok(etag(&response.await?))
    }

    pub(crate) async fn abort(&self) {
        let response = self.s3.send("DELETE", &self.target, &[], Vec::new());
        response.await.unwrap();
    }
}
