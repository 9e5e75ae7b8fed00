//! Writes, reads and describes many objects at once.
//!
//! Small objects first travel in [batches](infinicache_wire::s3_batch). Each object that no batch has
//! settled then takes the ordinary way, with its own retries.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use infinicache_host::{boxed, clock};
use infinicache_wire::{
    s3_batch::{self, DIGEST_PARAMETER, Decoder, MAX_BODY_BYTES, MAX_RECORDS, PARAMETER, Record},
    s3_direct::MAX_INLINE_BYTES,
};
use tracing::debug;

use super::{
    documents,
    handle::Bucket,
    object_info::ObjectInfo,
    options::ObjectOptions,
    request::Request,
    retry::{self, Retry},
    windows::WINDOW_BYTES,
};
use crate::{
    error::{Error, ErrorKind},
    load::{
        meter::{Arrival, Way},
        summary::Cause,
    },
    tasks::in_task,
};

/// The number of batches that one call has in flight.
pub(crate) const CONCURRENT_BATCHES: usize = 4;

/// The bytes of the objects in one batch, as far as they are known. Four cover 5 ms at 25 Gbit/s.
const BATCH_BYTES: usize = 4 << 20;

/// The number of objects that one call transfers concurrently in the ordinary way.
const CONCURRENT_OBJECTS: usize = 16;

/// How long a client sends no batch after one has failed as a whole. The server may be old or busy.
const PAUSE: Duration = Duration::from_secs(30);

/// The result of an object in a batch, or `None` if the batch has had no effect on it.
type Attempt<T> = Option<Result<T, Error>>;

/// The headers and the body of a successful response.
type Reply = (HeaderMap, Bytes);

impl Bucket {
    /// Stores each value under its key, and returns the ETags in order. Small objects share their requests.
    ///
    /// The objects are stored concurrently, except that those with the same key keep their order. Each value
    /// that a later one replaces is sent first, alone and without retries.
    ///
    /// # Errors
    ///
    /// Each object has its own result, as from [`put`](Self::put). Once one has used up its retries, those
    /// that still wait for their turn fail too. After [`ErrorKind::OutcomeUnknown`], the later values of that
    /// key are not sent, because the earlier one could still replace them.
    pub async fn put_many(
        &self,
        objects: Vec<(String, Bytes)>,
        options: &ObjectOptions,
    ) -> Vec<Result<String, Error>> {
        let keys = objects.iter().map(|(key, _)| key.clone());
        let last_indexes: BTreeMap<String, usize> = keys.zip(0..).collect();
        let mut results = BTreeMap::new();
        let mut in_doubt = BTreeSet::new();
        let mut indexes = Vec::new();
        let mut distinct = Vec::new();
        for (index, (key, value)) in objects.into_iter().enumerate() {
            if in_doubt.contains(&key) {
                let text = "not sent, because an earlier write of this key may still take effect";
                results.insert(index, Err(Error::new(ErrorKind::Unreachable, text)));
            } else if last_indexes[&key] == index {
                indexes.push(index);
                distinct.push((key, value));
            } else {
                let result = self.put_once(&key, value, options).await;
                if matches!(&result, Err(error) if error.kind() == ErrorKind::OutcomeUnknown) {
                    in_doubt.insert(key);
                }
                results.insert(index, result);
            }
        }
        let stored = self
            .put_distinct(distinct, &Arc::new(options.clone()))
            .await;
        results.extend(indexes.into_iter().zip(stored));
        results.into_values().collect()
    }

    /// Returns the bytes of the objects in order. Small objects share their requests.
    ///
    /// # Errors
    ///
    /// Each object has its own result, as from [`get`](Self::get). See also [`put_many`](Self::put_many).
    pub async fn get_many(&self, keys: &[String]) -> Vec<Result<Bytes, Error>> {
        let entries = keys.iter().map(|key| self.read_entry(key, None)).collect();
        let attempts = self.try_batches(s3_batch::GET, entries).await;
        let mut rest = Remainder::new(self);
        for (key, attempt) in keys.iter().zip(attempts) {
            let attempt = attempt.map(|reply| Ok(reply?.1));
            rest.add(attempt, move |_| {
                let bucket = self.clone();
                let key = key.clone();
                in_task(async move { bucket.get(&key).await }).boxed()
            });
        }
        rest.finish().await
    }

    /// Reads the start of each object into its buffer, and returns the descriptions in order. Small objects
    /// share their requests. All work happens in the caller's task.
    ///
    /// # Errors
    ///
    /// Each object has its own result, as from [`read_ranges_into`](Self::read_ranges_into). See also
    /// [`put_many`](Self::put_many).
    pub async fn read_many_into(
        &self,
        objects: Vec<(String, &mut [u8])>,
    ) -> Vec<Result<ObjectInfo, Error>> {
        let mut entries = Vec::new();
        for (key, buffer) in &objects {
            let is_small = buffer.len() as u64 <= MAX_INLINE_BYTES;
            entries.push(is_small.then(|| self.read_entry(key, None)).flatten());
        }
        let attempts = self.try_batches(s3_batch::GET, entries).await;
        let mut rest = Remainder::new(self);
        for ((key, buffer), attempt) in objects.into_iter().zip(attempts) {
            let attempt = attempt.map(|reply| {
                let (headers, bytes) = reply?;
                let length = bytes.len().min(buffer.len());
                buffer[..length].copy_from_slice(&bytes[..length]);
                ObjectInfo::from_headers(&key, &headers)
            });
            rest.add(attempt, move |_| {
                async move { self.read_ranges_into(&key, None, &mut [(0, buffer)]).await }.boxed()
            });
        }
        rest.finish().await
    }

    /// Returns the descriptions of the objects in order. They share their requests.
    ///
    /// # Errors
    ///
    /// Each object has its own result, as from [`stat`](Self::stat). See also [`put_many`](Self::put_many).
    pub async fn stat_many(&self, keys: &[String]) -> Vec<Result<ObjectInfo, Error>> {
        let entries = keys.iter().map(|key| self.read_entry(key, None)).collect();
        let attempts = self.try_batches(s3_batch::HEAD, entries).await;
        let mut rest = Remainder::new(self);
        for (key, attempt) in keys.iter().zip(attempts) {
            let attempt = attempt.map(|reply| ObjectInfo::from_headers(key, &reply?.0));
            rest.add(attempt, move |_| self.stat(key).boxed());
        }
        rest.finish().await
    }

    /// Returns the bytes of each key, if it has its ETag and a batch can read it at the first attempt.
    pub(crate) async fn try_get_many(&self, versions: &[(&str, &str)]) -> Vec<Option<Bytes>> {
        let mut entries = Vec::new();
        for (key, etag) in versions {
            entries.push(self.read_entry(key, Some(etag)));
        }
        let attempts = self.try_batches(s3_batch::GET, entries).await;
        let bytes = |attempt: Attempt<Reply>| attempt?.ok().map(|(_, bytes)| bytes);
        attempts.into_iter().map(bytes).collect()
    }

    #[boxed]
    async fn put_distinct(
        &self,
        objects: Vec<(String, Bytes)>,
        options: &Arc<ObjectOptions>,
    ) -> Vec<Result<String, Error>> {
        let mut headers = options.headers.clone();
        headers.extend(options.conditions.clone());
        let mut entries = Vec::new();
        for (key, value) in &objects {
            let headers = headers.iter();
            let headers = headers.map(|(name, value)| (&name[..], value.as_bytes()));
            let entry = |_| Record::new(key, headers, value.clone());
            entries.push(self.path(key).ok().and_then(entry));
        }
        let attempts = self.try_batches(s3_batch::PUT, entries).await;
        let mut rest = Remainder::new(self);
        for ((key, value), attempt) in objects.into_iter().zip(attempts) {
            let attempt = attempt.map(|reply| {
                let (headers, _) = reply.map_err(retry::of_change)?;
                let etag = headers.get("etag").and_then(|etag| etag.to_str().ok());
                require_etag(etag.map(str::to_owned))
            });
            rest.add(attempt, move |retry| {
                in_task(self.clone().put_alone(key, value, options.clone(), retry)).boxed()
            });
        }
        rest.finish().await
    }

    /// Stores one object. If it was in a batch, `retry` knows whether that may have stored it.
    async fn put_alone(
        self,
        key: String,
        value: Bytes,
        options: Arc<ObjectOptions>,
        retry: Retry,
    ) -> Result<String, Error> {
        if value.len() > MAX_BODY_BYTES {
            return self.put(&key, vec![value], &options).await;
        }
        self.put_through_gateway(&key, value, &options, retry).await
    }

    /// Stores one object, so that no attempt can take effect after a success.
    #[boxed]
    async fn put_once(
        &self,
        key: &str,
        value: Bytes,
        options: &ObjectOptions,
    ) -> Result<String, Error> {
        // The requests of a multipart upload do nothing once it has ended.
        if value.len() as u64 > WINDOW_BYTES {
            return self.put(key, vec![value], options).await;
        }
        self.put_through_gateway(key, value, options, Retry::new(Duration::ZERO))
            .await
    }

    async fn put_through_gateway(
        &self,
        key: &str,
        value: Bytes,
        options: &ObjectOptions,
        retry: Retry,
    ) -> Result<String, Error> {
        let request = Request::new(Method::PUT, self.path(key)?)
            .headers(&options.headers)
            .headers(&options.conditions)
            .body(vec![value]);
        require_etag(self.gateways.change_with(&request, retry).await?.etag)
    }

    /// Returns the entry that reads `key`, unless that needs an ordinary request.
    fn read_entry(&self, key: &str, etag: Option<&str>) -> Option<Record> {
        // A batch would make the client leave the mirror's port for the gateway's.
        let request = self.read_request(Method::GET, key, None).ok()?;
        if request.may_be_for_mirror() {
            return None;
        }
        let condition = etag.map(|etag| ("if-match", etag.as_bytes()));
        Record::new(key, condition, Bytes::new())
    }

    /// Sends each of `entries` at most once, and returns the results in order.
    #[boxed]
    async fn try_batches(
        &self,
        kind: &'static str,
        entries: Vec<Option<Record>>,
    ) -> Vec<Attempt<Reply>> {
        let mut attempts = Vec::from_iter(entries.iter().map(|_| None));
        let entries = entries.into_iter().enumerate();
        let entries = entries.filter_map(|(index, entry)| Some((index, entry?)));
        let mut sending = Vec::new();
        for batch in pack(entries, |(_, entry)| entry.body().len()) {
            let (indexes, records): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
            sending.push(async move { (indexes, self.try_batch(kind, records).await) }.boxed());
        }
        let mut sending = stream::iter(sending)
            .buffer_unordered(CONCURRENT_BATCHES)
            .boxed();
        while let Some((indexes, results)) = sending.next().await {
            for (index, result) in indexes.into_iter().zip(results) {
                attempts[index] = result;
            }
        }
        attempts
    }

    /// Sends one batch. Returns no results if that has had no effect.
    async fn try_batch(&self, kind: &'static str, records: Vec<Record>) -> Vec<Attempt<Reply>> {
        let gateways = &self.gateways;
        let count = records.len();
        let is_for_mirror = gateways.options.is_for_mirror || gateways.options.token.is_some();
        let is_paused = Some(clock::now()) < *gateways.no_batches_until.lock();
        if count == 1 || is_for_mirror || is_paused {
            return Vec::new();
        }
        let mut waiting = gateways.options.wait_for(Cause::Lookups);
        let (error, is_sent) = match gateways.connect(&mut Retry::new(Duration::ZERO)).await {
            Ok(connection) => {
                let exchange = async {
                    let request = self
                        .bucket_request(Method::POST)?
                        .parameter(PARAMETER, kind)
                        .parameter(DIGEST_PARAMETER, s3_batch::digest(&records))
                        .body(records.into_iter().flat_map(Record::into_pieces).collect());
                    let mut response = connection.send(&request).await?.check().await?;
                    let mut decoder = Decoder::default();
                    // The server has accepted the batch, so it may have stored any of the objects.
                    let invalid = |reason| match kind {
                        s3_batch::PUT => Error::invalid_response(reason).in_doubt(),
                        _ => Error::invalid_response(reason),
                    };
                    let malformed = |_| invalid("it is not a batch");
                    while let Some(piece) = response.next().await? {
                        decoder.push(&piece).map_err(malformed)?;
                    }
                    let replies = decoder.finish().map_err(malformed)?;
                    if replies.len() != count {
                        return Err(invalid("results are missing"));
                    }
                    Ok(replies)
                };
                match exchange.await {
                    Ok(replies) => {
                        let attempts =
                            Vec::from_iter(replies.iter().map(|it| self.parse_reply(it)));
                        waiting.received(&arrivals(&attempts));
                        return attempts;
                    }
                    Err(error) => (error, true),
                }
            }
            Err(error) => (error, false),
        };
        debug!(%error, "batch failed; sending single requests");
        // A missing bucket says nothing about the others.
        if error.kind() != ErrorKind::NotFound {
            *gateways.no_batches_until.lock() = Some(clock::now() + PAUSE);
        }
        if !is_sent || !error.is_retryable() {
            return Vec::new();
        }
        let failure = |_| Some(Err(Error::new(error.kind(), error.to_string())));
        (0..count).map(failure).collect()
    }

    fn parse_reply(&self, record: &Record) -> Attempt<Reply> {
        let invalid = || Error::invalid_response("a result of a batch is malformed");
        let reply = match StatusCode::from_bytes(record.subject()) {
            Ok(StatusCode::NOT_IMPLEMENTED) => return None,
            Ok(StatusCode::OK) => {
                self.gateways.read_totals.lock().through_gateway += record.body().len() as u64;
                let headers = record.headers().map(|(name, value)| {
                    let name = HeaderName::from_bytes(name).ok();
                    name.zip(HeaderValue::from_bytes(value).ok())
                });
                let headers: Option<HeaderMap> = headers.collect();
                let reply = headers.map(|headers| (headers, record.body().clone()));
                reply.ok_or_else(invalid)
            }
            Ok(status) => Err(documents::error(status.as_u16(), record.body())),
            Err(_) => Err(invalid()),
        };
        Some(reply)
    }
}

/// The results of one call, and the ordinary transfers of the objects that have none yet.
struct Remainder<'a, T> {
    bucket: &'a Bucket,
    results: Vec<Attempt<T>>,
    transfers: Vec<BoxFuture<'a, (usize, Result<T, Error>)>>,
    /// The message of the first transfer that has used up its retries. Without it, an outage would take
    /// that long for every few objects.
    outage: Arc<OnceLock<String>>,
}

impl<'a, T: Send + 'a> Remainder<'a, T> {
    fn new(bucket: &'a Bucket) -> Self {
        Self {
            bucket,
            results: Vec::new(),
            transfers: Vec::new(),
            outage: Arc::default(),
        }
    }

    /// Adds the next object. `alone` transfers it, unless `attempt` is final.
    fn add(
        &mut self,
        attempt: Attempt<T>,
        alone: impl FnOnce(Retry) -> BoxFuture<'a, Result<T, Error>> + Send + 'a,
    ) {
        let failure = match attempt {
            None => None,
            Some(Err(error)) if error.is_retryable() => Some(error),
            settled => return self.results.push(settled),
        };
        let mut retry = self.bucket.gateways.retry();
        let outage = self.outage.clone();
        let transfer = async move {
            if let Some(cause) = outage.get() {
                let text = format!("not sent, because another object has failed: {cause}");
                return Err(failure.unwrap_or_else(|| Error::new(ErrorKind::Unreachable, text)));
            }
            if let Some(error) = failure {
                retry.after(error).await?;
            }
            alone(retry).await.inspect_err(|error| {
                if error.is_retryable() && error.kind() != ErrorKind::Contended {
                    outage.get_or_init(|| error.to_string());
                }
            })
        };
        let index = self.results.len();
        self.results.push(None);
        let transfer = transfer.map(move |result| (index, result));
        self.transfers.push(transfer.boxed());
    }

    fn finish(self) -> BoxFuture<'a, Vec<Result<T, Error>>> {
        let mut results = self.results;
        let transfers = stream::iter(self.transfers).buffer_unordered(CONCURRENT_OBJECTS);
        let merge = move |ended: Vec<(usize, Result<T, Error>)>| {
            for (index, result) in ended {
                results[index] = Some(result);
            }
            results.into_iter().flatten().collect()
        };
        transfers.collect().map(merge).boxed()
    }
}

/// Splits `items` into batches. `size` returns the bytes of an item's object.
pub(crate) fn pack<T>(items: impl Iterator<Item = T>, size: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let mut batches = Vec::<Vec<T>>::new();
    let mut bytes = 0;
    for item in items {
        bytes += size(&item);
        match batches.last_mut() {
            Some(batch) if batch.len() < MAX_RECORDS && bytes <= BATCH_BYTES => batch.push(item),
            _ => {
                bytes = size(&item);
                batches.push(vec![item]);
            }
        }
    }
    batches
}

/// Describes the objects that a batch has read.
fn arrivals(attempts: &[Attempt<Reply>]) -> Vec<Arrival> {
    let replies = attempts.iter().flatten().flatten();
    let contents = replies.filter(|(_, body)| !body.is_empty());
    let describe =
        |(headers, body): &Reply| Arrival::of_response(headers, body.len() as u64, Way::Http);
    contents.map(describe).collect()
}

fn require_etag(etag: Option<String>) -> Result<String, Error> {
    etag.ok_or_else(|| Error::invalid_response("the ETag is missing"))
}
