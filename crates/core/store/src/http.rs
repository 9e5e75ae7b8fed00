//! Sends the requests of `object_store`, and fails those that stop making progress.

use std::{
    io::{
        self,
        ErrorKind::{Other, StorageFull},
    },
    sync::Arc,
};

use async_trait::async_trait;
use http_body_util::{BodyExt, Limited};
use hyper::StatusCode;
use infinicache_origin::{http::HttpPool, xml::error_code};
use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
        HttpResponseBody, HttpService,
    },
};

use crate::progress::{Activity, Download};

/// The S3 error codes with which MinIO and Ceph reject a write to a bucket at its quota.
const QUOTA_CODES: [&str; 2] = ["XMinioAdminBucketQuotaExceeded", "QuotaExceeded"];

/// The maximum number of bytes read from an error response.
const ERROR_DOCUMENT: usize = 64 << 10;

/// The connections to one store. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Http {
    pool: HttpPool,
    activity: Arc<Activity>,
}

impl Http {
    pub(crate) fn new() -> Self {
        Self {
            pool: HttpPool::new(None),
            activity: Arc::default(),
        }
    }
}

#[async_trait]
impl HttpService for Http {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_write = !request.method().is_safe();
        let (head, body) = request.into_parts();
        let sending = self.activity.watch(body, |body| {
            let request = hyper::Request::from_parts(head, body.boxed_unsync());
            self.pool.send(request)
        });
        let response = sending.await?;
        let response = response.map_err(|error| HttpError::new(HttpErrorKind::Request, error))?;
        let response = response.map(|body| HttpResponseBody::new(Download::new(body)));
        fail_by_code(response, is_write).await
    }
}

/// Fails on the responses whose error code matters, because `object_store` exposes neither that nor the status.
///
/// A full store gets the same error as a full volume. A missing bucket gets one that differs from a missing object's,
/// although S3 returns 404 for both, so that a misspelled bucket does not look like an empty one.
async fn fail_by_code(response: HttpResponse, is_write: bool) -> Result<HttpResponse, HttpError> {
    // `object_store` does not retry this kind.
    let fail = |kind, reason: &str| {
        Err(HttpError::new(
            HttpErrorKind::Unknown,
            io::Error::new(kind, reason),
        ))
    };
    let status = response.status();
    match status {
        StatusCode::INSUFFICIENT_STORAGE if is_write => {
            return fail(StorageFull, "507 Insufficient Storage");
        }
        StatusCode::BAD_REQUEST | StatusCode::FORBIDDEN if is_write => {}
        StatusCode::NOT_FOUND => {}
        _ => return Ok(response),
    }
    let (head, body) = response.into_parts();
    let document = Limited::new(body, ERROR_DOCUMENT).collect().await;
    let document = document.map(|it| it.to_bytes()).unwrap_or_default();
    match error_code(&document).as_deref() {
        Some(code) if QUOTA_CODES.contains(&code) => fail(StorageFull, code),
        Some("NoSuchBucket") => fail(Other, &format!("{status}: NoSuchBucket")),
        _ => Ok(HttpResponse::from_parts(head, document.into())),
    }
}

impl HttpConnector for Http {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::StoreError;

    #[tokio::test]
    async fn only_out_of_space_responses_mean_full() {
        for (status, code, is_full) in [
            (507, "XMinioStorageFull", true),
            (400, "XMinioAdminBucketQuotaExceeded", true),
            (403, "QuotaExceeded", true),
            (403, "AccessDenied", false),
            (503, "SlowDown", false),
        ] {
            let document = format!("<Error><Code>{code}</Code><Key>QuotaExceeded</Key></Error>");
            let mut response = HttpResponse::new(document.clone().into());
            *response.status_mut() = StatusCode::from_u16(status).unwrap();
            match fail_by_code(response, true).await {
                Ok(passed) => {
                    assert!(!is_full, "{code}");
                    assert_eq!(passed.into_body().bytes().await.unwrap(), document);
                }
                Err(error) => {
                    let (store, source) = ("S3", error.into());
                    let error = StoreError::from(object_store::Error::Generic { store, source });
                    assert!(is_full && matches!(error, StoreError::Full(_)), "{code}");
                }
            }
        }
    }

    #[tokio::test]
    async fn missing_bucket_is_not_a_missing_object() {
        for (code, is_passed_on) in [("NoSuchBucket", false), ("NoSuchKey", true)] {
            let document = format!("<Error><Code>{code}</Code><Key>NoSuchBucket</Key></Error>");
            let mut response = HttpResponse::new(document.into());
            *response.status_mut() = StatusCode::NOT_FOUND;
            let result = fail_by_code(response, false).await;
            assert_eq!(result.is_ok(), is_passed_on, "{code}");
        }
    }
}
