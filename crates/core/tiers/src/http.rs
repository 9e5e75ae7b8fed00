//! The HTTP client for stores and origins, built on hyper and rustls, which the proxy already uses.
//!
//! It does not follow redirects.

use std::{
    io,
    sync::{Arc, LazyLock},
};

use async_trait::async_trait;
use http_body_util::{BodyExt, Limited};
use hyper::{
    StatusCode,
    header::{HeaderValue, USER_AGENT},
};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{Client, connect},
    rt::{TokioExecutor, TokioTimer},
};
use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
        HttpResponse, HttpResponseBody, HttpService,
    },
};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto::ring};

const AGENT: &str = concat!("infinicache/", env!("CARGO_PKG_VERSION"));

/// The S3 error codes with which MinIO and Ceph reject a write to a bucket at its quota.
const QUOTA_CODES: [&str; 2] = ["XMinioAdminBucketQuotaExceeded", "QuotaExceeded"];

/// The maximum number of bytes read from an error response.
const ERROR_DOCUMENT: usize = 64 << 10;

/// The TLS configuration, which trusts the system's CA certificates or those in `SSL_CERT_FILE`.
static TLS: LazyLock<ClientConfig> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        tracing::warn!(
            event = "no_ca_certificates",
            "no CA certificates found, so https stores and origins will fail; \
             install ca-certificates or set SSL_CERT_FILE"
        );
    }
    ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("ring has ciphers for the default versions")
        .with_root_certificates(roots)
        .with_no_client_auth()
});

/// An HTTP connection pool. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Http(Client<HttpsConnector<connect::HttpConnector>, HttpRequestBody>);

impl Http {
    pub(crate) fn new() -> Self {
        let mut tcp = connect::HttpConnector::new();
        tcp.set_nodelay(true);
        tcp.enforce_http(false);
        let tls = HttpsConnectorBuilder::new().with_tls_config(TLS.clone());
        let connector = tls.https_or_http().enable_http1().wrap_connector(tcp);
        let mut builder = Client::builder(TokioExecutor::new());
        Self(builder.pool_timer(TokioTimer::new()).build(connector))
    }
}

#[async_trait]
impl HttpService for Http {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        request
            .headers_mut()
            .insert(USER_AGENT, HeaderValue::from_static(AGENT));
        let is_write = !request.method().is_safe();
        let response = self.0.request(request).await;
        let response = response.map_err(|error| HttpError::new(HttpErrorKind::Request, error))?;
        let broken = |error| HttpError::new(HttpErrorKind::Interrupted, error);
        let response = response.map(|body| HttpResponseBody::new(body.map_err(broken)));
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
    match error_code(&document) {
        Some(code) if QUOTA_CODES.contains(&code) => Err(full(code)),
        _ => Ok(HttpResponse::from_parts(head, document.into())),
    }
}

/// Returns the `Code` element of an S3 error document.
fn error_code(document: &[u8]) -> Option<&str> {
    let (_, rest) = str::from_utf8(document).ok()?.split_once("<Code>")?;
    Some(rest.split_once("</Code>")?.0)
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
