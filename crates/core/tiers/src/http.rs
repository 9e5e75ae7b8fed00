//! Sends the requests of `object_store`, and fails those that stop making progress.

use std::{io, sync::Arc};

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
        if is_write {
            return fail_if_full(response).await;
        }
        Ok(response)
    }
}

/// Converts a response that reports a full store into the same error as a full volume.
/// `object_store` exposes neither the status nor the error code of a response.
async fn fail_if_full(response: HttpResponse) -> Result<HttpResponse, HttpError> {
    let full = |reason: &str| {
        let error = io::Error::new(io::ErrorKind::StorageFull, reason);
        // This kind is not retried.
        HttpError::new(HttpErrorKind::Unknown, error)
    };
    match response.status() {
        StatusCode::INSUFFICIENT_STORAGE => return Err(full("507 Insufficient Storage")),
        StatusCode::BAD_REQUEST | StatusCode::FORBIDDEN => {}
        _ => return Ok(response),
    }
    let (head, body) = response.into_parts();
    let document = Limited::new(body, ERROR_DOCUMENT).collect().await;
    let document = document.map(|it| it.to_bytes()).unwrap_or_default();
    match error_code(&document).as_deref() {
        Some(code) if QUOTA_CODES.contains(&code) => Err(full(code)),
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
    use crate::error::TierError;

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
            match fail_if_full(response).await {
                Ok(passed) => {
                    assert!(!is_full, "{code}");
                    assert_eq!(passed.into_body().bytes().await.unwrap(), document);
                }
                Err(error) => {
                    let (store, source) = ("S3", error.into());
                    let error = TierError::from(object_store::Error::Generic { store, source });
                    assert!(is_full && matches!(error, TierError::Full(_)), "{code}");
                }
            }
        }
    }
}
