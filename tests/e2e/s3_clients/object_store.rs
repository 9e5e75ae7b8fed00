//! Runs the integration tests of the `object_store` crate through its S3 client.

use async_trait::async_trait;
use http_body_util::BodyExt;
use hyper_util::{
    client::legacy::{self, Client},
    rt::TokioExecutor,
};
use object_store::{
    ClientOptions, Error, ObjectStoreExt,
    aws::{AmazonS3Builder, Checksum, S3CopyIfNotExists},
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
        HttpResponse, HttpResponseBody, HttpService,
    },
    integration,
};

use super::gateway::{Gateway, KEY_ID, SECRET};

/// The transport. The crate's default one would add a second TLS library to the build.
#[derive(Clone, Debug)]
struct Transport(Client<legacy::connect::HttpConnector, HttpRequestBody>);

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = self.0.request(request).await;
        let response = response.map_err(|it| HttpError::new(HttpErrorKind::Request, it))?;
        let interrupted = |it| HttpError::new(HttpErrorKind::Interrupted, it);
        Ok(response.map(|body| HttpResponseBody::new(body.map_err(interrupted))))
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

fn builder(gateway: &Gateway, bucket: &str) -> AmazonS3Builder {
    let client = Client::builder(TokioExecutor::new()).build_http();
    AmazonS3Builder::new()
        .with_http_connector(Transport(client))
        .with_endpoint(gateway.url())
        .with_allow_http(true)
        .with_bucket_name(bucket)
        .with_access_key_id(KEY_ID)
        .with_secret_access_key(SECRET)
}

/// Runs the tests that the crate runs against S3, except for tags, encryption and signed URLs.
async fn run_suite(gateway: &Gateway, bucket: &str) {
    let store = builder(gateway, bucket).build().unwrap();
    integration::put_get_delete_list(&store).await;
    integration::list_with_offset_exclusivity(&store).await;
    integration::get_opts(&store).await;
    integration::list_uses_directories_correctly(&store).await;
    integration::list_with_delimiter(&store).await;
    integration::rename_and_copy(&store).await;
    integration::stream_get(&store).await;
    integration::multipart(&store, &store).await;
    integration::multipart_with_opts(&store, &store).await;
    integration::multipart_put_part_out_of_order(&store, &store).await;
    integration::multipart_race_condition(&store, true).await;
    integration::multipart_out_of_order(&store).await;
    integration::put_get_attributes(&store).await;
    integration::list_paginated(&store, &store).await;
    let absent = store.get(&"absent".into()).await;
    assert!(matches!(absent, Err(Error::NotFound { .. })), "{absent:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cache_bucket_passes_the_integration_tests() {
    let gateway = Gateway::start(|up| up).await;
    run_suite(&gateway, "scratch").await;

    let scratch = || builder(&gateway, "scratch");
    // Not for write-through: MinIO, as the origin, ignores `If-Match` if the object does not exist.
    integration::put_opts(&scratch().build().unwrap(), true).await;
    for variant in [
        scratch().with_unsigned_payload(true),
        scratch().with_checksum_algorithm(Checksum::SHA256),
        scratch().with_checksum_algorithm(Checksum::CRC64NVME),
    ] {
        let store = variant.build().unwrap();
        integration::put_get_delete_list(&store).await;
        integration::multipart(&store, &store).await;
    }
    let copying = scratch().with_copy_if_not_exists(S3CopyIfNotExists::Multipart);
    let copying = copying.build().unwrap();
    integration::copy_if_not_exists(&copying).await;
    integration::copy_rename_nonexistent_object(&copying).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_through_bucket_passes_the_integration_tests() {
    run_suite(&Gateway::start(|up| up).await, "results").await;
}
