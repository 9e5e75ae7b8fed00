//! The steps of a request: parse its URL, authenticate, choose the operation, authorize, and run it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use http::{StatusCode, header};
use infinicache_daemon::follow;
use infinicache_host::{clock, random};
use infinicache_http::{ByteStream, Handler, Request, Response, Store, content_range};
use infinicache_origin::{KeyOrigins, ListQuery};
use infinicache_web::rate_limit;
use infinicache_wire::HiddenDatabase;
use tracing::debug;

use crate::{
    auth::Authenticator,
    batch,
    buckets::Buckets,
    call::{Call, Services},
    direct,
    error::{Pause, Result, S3Error},
    multipart::{complete, listing, part_copy, parts},
    operations::{bucket, contents, copy, delete, get, list, put, tags},
    options::S3Options,
    payload::Payload,
    response,
    route::Operation,
    target::Target,
    writes::{destination::Destination, write_back},
};

/// How long a failed read waits to learn whether its hub is limiting requests.
const HUB_PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The S3 API of a cache.
#[derive(Debug)]
pub struct Gateway {
    authenticator: Authenticator,
    /// The domains whose subdomains are buckets, in lower case.
    domains: Vec<String>,
    services: Arc<Services>,
    next_request_id: AtomicU64,
}

impl Gateway {
    /// Creates the gateway. It writes to `origins` for buckets with `write=through`.
    ///
    /// # Errors
    ///
    /// Fails if the key file is invalid, or such a bucket has no origin that can be written to.
    pub fn new(
        options: &S3Options,
        store: Store,
        origins: Option<Arc<dyn KeyOrigins>>,
    ) -> anyhow::Result<Arc<Self>> {
        let authenticator = match options.load_keys()? {
            Some(file) => Authenticator::Keys(Arc::new(file)),
            None => Authenticator::LikeCache(Default::default()),
        };
        let hidden = store.with_leader(store.leader().hidden(HiddenDatabase::Uploads));
        let buckets = Buckets::new(options, origins, hidden.clone())?;
        let services = Services::new(store, hidden, buckets, options.min_part_bytes);
        Ok(Arc::new(Self {
            authenticator,
            domains: options.domains().chain(["localhost".into()]).collect(),
            services: Arc::new(services),
            next_request_id: AtomicU64::new(random::u64().unwrap_or(0)),
        }))
    }

    /// Reloads the key file when it changes. Returns only if there is none.
    pub async fn follow_keys(self: Arc<Self>) {
        if let Authenticator::Keys(keys) = &self.authenticator {
            let keys = keys.clone();
            follow("the S3 access keys", move || keys.refresh(), |_| ()).await;
        }
    }

    async fn answer(&self, request: Request) -> Result<Response> {
        let ((mut request, body), services) = (request.into_parts(), &self.services);
        let target = Target::of(&request, &self.domains)?;
        let identifying = self
            .authenticator
            .identify(&services.objects, &mut request, &target);
        let identity = identifying.await?;
        let operation = Operation::of(&request.method, &target, &request.headers)?;
        let name = &target.bucket;
        let bucket = match operation {
            Operation::ListBuckets => {
                return bucket::list(services, &identity, &target.query)
                    .boxed()
                    .await;
            }
            Operation::GetCached | Operation::Evict => {
                return contents::answer(services, &identity, operation, &target.query)
                    .boxed()
                    .await;
            }
            Operation::CreateBucket => {
                let payload = Payload::new(&request.headers, &identity, body)?;
                return bucket::create(services, &identity, name, payload)
                    .boxed()
                    .await;
            }
            _ => services.bucket(&identity, operation.access(), name).await?,
        };
        let call = Call {
            services: services.clone(),
            identity,
            bucket,
            target,
            request,
        };
        let (bucket, key) = (call.bucket.clone(), call.target.key.clone());
        let mut result = run(operation, call, body).await;
        if let Err(error) = &mut result
            && error.status() == StatusCode::SERVICE_UNAVAILABLE
        {
            error.pause = Box::pin(self.requested_pause(bucket.stored_key(&key))).await;
        }
        result
    }

    /// Returns the pause for which the origin of a stored key asks this process.
    async fn requested_pause(&self, key: Bytes) -> Option<Pause> {
        let key = self.services.buckets.origin(&key)?;
        let (origin, name) = (key.origin, key.name);
        let remaining = || origin.down_until()?.checked_duration_since(clock::now());
        // The leader may have met the limit, and does not say when it ends. Ask again only after the last known wait.
        if origin.is_hub() && remaining().is_none() {
            let asking = async {
                if name.is_empty() {
                    let _ = origin
                        .list_page(&ListQuery {
                            delimiter: "/".into(),
                            limit: 1,
                            ..ListQuery::default()
                        })
                        .await;
                } else {
                    let _ = origin.stat(&name).await;
                }
            };
            clock::within(HUB_PROBE_TIMEOUT, asking).await;
        }
        Some(Pause {
            seconds: remaining()?.as_secs() + 1,
            is_hub_limit: origin.is_hub(),
        })
    }
}

/// Starts an operation on a bucket that exists.
fn run(operation: Operation, call: Call, body: ByteStream) -> BoxFuture<'static, Result<Response>> {
    use Operation::*;
    match operation {
        ListBuckets | CreateBucket | GetCached | Evict => unreachable!("these need no bucket"),
        DeleteBucket => bucket::delete(call).boxed(),
        HeadBucket | GetBucketLocation | GetBucketVersioning => {
            async move { Ok(bucket::describe(operation, &call.bucket)) }.boxed()
        }
        ListObjects | ListObjectsV2 | ListObjectVersions => list::objects(call, operation).boxed(),
        GetObject | HeadObject => get::object(call).boxed(),
        GetObjectTagging => tags::get(call).boxed(),
        PutObjectTagging | DeleteObjectTagging => tags::set(call, body).boxed(),
        GetObjectAttributes => tags::attributes(call).boxed(),
        PutObject if direct::is_requested(&call) => {
            upload_directly(call, body, |call, body| put::object(call, body).boxed()).boxed()
        }
        PutObject => put::object(call, body).boxed(),
        CopyObject => copy::object(call).boxed(),
        DeleteObject => delete::object(call).boxed(),
        DeleteObjects => delete::objects(call, body).boxed(),
        CreateMultipartUpload => parts::create(call).boxed(),
        UploadPart if direct::is_requested(&call) => {
            upload_directly(call, body, |call, body| parts::upload(call, body).boxed()).boxed()
        }
        UploadPart => parts::upload(call, body).boxed(),
        UploadPartCopy => part_copy::copy(call).boxed(),
        AbortMultipartUpload => parts::abort(call).boxed(),
        CompleteMultipartUpload => complete::complete(call, body).boxed(),
        ReadBatch | WriteBatch => batch::answer(call, operation, body).boxed(),
        GetUnflushed => write_back::unflushed(call).boxed(),
        ListParts => listing::parts(call).boxed(),
        ListMultipartUploads => listing::uploads(call).boxed(),
    }
}

/// Runs `operation` while its client sends the bytes to the nodes, unless an origin needs them.
async fn upload_directly(
    call: Call,
    body: ByteStream,
    operation: fn(Call, ByteStream) -> BoxFuture<'static, Result<Response>>,
) -> Result<Response> {
    if !Destination::may_be_pool(&call)? {
        return Err(direct::needs_bytes());
    }
    direct::upload(call, body, operation).await
}

fn error_response(error: &S3Error, request_id: &str) -> Response {
    debug!(request_id, code = %error.code, "S3 request failed");
    let mut xml = error.to_xml();
    xml.text("RequestId", request_id);
    let mut response = response::document(xml);
    *response.status_mut() = error.status();
    if let Some(Pause {
        seconds,
        is_hub_limit,
    }) = error.pause
    {
        let headers = response.headers_mut();
        headers.insert(header::RETRY_AFTER, seconds.into());
        if is_hub_limit {
            headers.insert("ratelimit", rate_limit::exhausted("origin", seconds));
        }
    }
    if let Some((get::ACTUAL_SIZE, size)) = &error.detail {
        let range = content_range(&(0..0), size.parse().unwrap_or(0));
        response.headers_mut().insert(header::CONTENT_RANGE, range);
    }
    response
}

impl Handler for Gateway {
    fn handle(self: Arc<Self>, request: Request) -> BoxFuture<'static, Response> {
        Box::pin(async move {
            let id = format!("{:016X}", self.next_request_id.fetch_add(1, Relaxed));
            let answer = self.answer(request).await;
            let mut response = answer.unwrap_or_else(|error| error_response(&error, &id));
            response::set(
                &mut response,
                const { header::HeaderName::from_static("x-amz-request-id") },
                &id,
            );
            response
        })
    }
}
