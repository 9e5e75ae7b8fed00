//! A simulated S3 origin that accepts writes, and checks that they take effect in the expected order.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use infinicache_host::simulation::range;
use infinicache_origin::{
    OriginError, StatusCode,
    source::{Request, Response, Source, empty_response},
};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::sleep;

/// An object's name, and its bytes unless it is deleted. The first byte identifies them.
pub(crate) type Change = (String, Option<Bytes>);

/// The origin of a write-back bucket.
#[derive(Debug, Default)]
pub(crate) struct WritableOrigin(Mutex<OriginState>);

#[derive(Debug, Default)]
pub(crate) struct OriginState {
    /// The settings of the bucket besides `write=back`, each after a comma.
    pub(crate) settings: &'static str,
    /// The changes that have yet to arrive, in the only order that is allowed.
    pub(crate) expected: VecDeque<Change>,
    pub(crate) violation: Option<String>,
    /// The status with which all writes fail.
    pub(crate) refusal: Option<u16>,
    /// True if the next write gets stuck in the network.
    pub(crate) delays_next: bool,
    pub(crate) delayed: Option<(String, http::Request<Bytes>)>,
    objects: BTreeMap<String, Bytes>,
    /// The only part of each upload, by ID.
    uploads: Vec<Option<Bytes>>,
}

impl WritableOrigin {
    pub(crate) fn state(&self) -> MutexGuard<'_, OriginState> {
        self.0.lock()
    }
}

impl OriginState {
    /// Lets the delayed write arrive.
    pub(crate) fn deliver(&mut self) {
        if let Some((name, request)) = self.delayed.take() {
            self.apply(&name, &request);
        }
    }

    /// Returns the status and the document of the response.
    fn apply(&mut self, name: &str, request: &http::Request<Bytes>) -> (u16, String) {
        let query = request.uri().query().unwrap_or_default();
        let upload = query
            .split('&')
            .find_map(|it| it.strip_prefix("uploadId=")?.parse::<usize>().ok());
        let body = request.body().clone();
        let value = match (request.method().as_str(), upload) {
            (_, Some(id)) if self.uploads[id].is_none() => {
                return (404, "<Code>NoSuchUpload</Code>".into());
            }
            ("POST", None) => {
                self.uploads.push(Some(body));
                return (
                    200,
                    format!("<UploadId>{}</UploadId>", self.uploads.len() - 1),
                );
            }
            ("POST", Some(id)) => self.uploads[id].clone(),
            (method, Some(id)) => {
                self.uploads[id] = (method == "PUT").then_some(body);
                return (200, "<ETag>part</ETag>".into());
            }
            (method, None) => (method == "PUT").then_some(body),
        };
        let current = self.objects.get(name);
        let header = |name| request.headers().get(name);
        if header("if-none-match").is_some() && current.is_some()
            || header("if-match").is_some_and(|it| *it != etag(current))
        {
            return (412, String::new());
        }
        let is_expected = |it: &mut Change| it.0 == name && it.1 == value;
        if current != value.as_ref() && self.expected.pop_front_if(is_expected).is_none() {
            self.violation = Some(format!("{name} changed out of order at the origin"));
        }
        match value {
            Some(value) => self.objects.insert(name.into(), value),
            None => self.objects.remove(name),
        };
        upload.into_iter().for_each(|id| self.uploads[id] = None);
        (
            200,
            format!("<ETag>{}</ETag>", etag(self.objects.get(name))),
        )
    }
}

fn etag(value: Option<&Bytes>) -> String {
    format!("\"{:032x}-1\"", value.map_or(0, |it| it[0]))
}

async fn travel() {
    sleep(Duration::from_millis(range(1, 150))).await;
}

#[async_trait]
impl Source for WritableOrigin {
    async fn send(&self, request: &Request) -> Result<Response, OriginError> {
        travel().await;
        let value = self.state().objects.get(&request.name).cloned();
        travel().await;
        let Some(value) = value else {
            return Ok(empty_response(StatusCode::NOT_FOUND));
        };
        Ok(
            request.respond(&etag(Some(&value)), value.len() as u64, |range| {
                stream::iter([Ok(value.slice(range.start as usize..range.end as usize))]).boxed()
            }),
        )
    }

    async fn write(
        &self,
        name: &str,
        request: http::Request<Bytes>,
    ) -> Result<http::Response<Bytes>, OriginError> {
        travel().await;
        if std::mem::take(&mut self.state().delays_next) {
            self.state().delayed = Some((name.into(), request));
            sleep(Duration::from_secs(2)).await;
            return Err(OriginError::Unavailable("connection reset".into()));
        }
        let refusal = self.state().refusal.map(|it| (it, String::new()));
        let (status, document) = refusal.unwrap_or_else(|| self.state().apply(name, &request));
        travel().await;
        Ok(http::Response::builder()
            .status(status)
            .body(document.into())
            .expect("a valid status"))
    }
}
