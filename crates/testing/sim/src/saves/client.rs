//! Sends S3 requests to random gateways, and records them in the ledger.
//!
//! All buckets share one simulated origin, so each object's name starts with that of its bucket. A
//! `key` is such a name.

use std::{net::SocketAddr, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use infinicache_client::{BucketClient, ErrorKind, ObjectOptions};
use infinicache_host::simulation::range;
use infinicache_wire::write_back::ORDER_HEADER;
use tokio::time::sleep;
use tracing::info;

use super::{
    job::Job,
    ledger::{Effect, Event, Seen, bucket_of, is_unordered},
    plan::THROUGH,
};
use crate::{
    draw::{chance, pick},
    history::{Millis, now},
    s3::{Failure, MAX_MD5_ETAG_BYTES, Request, Response, bucket_client, completion_document},
    scenario::{Faults, Saves},
    values::{STAMP_INTERVAL, bytes_of, id_of, id_of_range, length_of},
    writable_origin::content_md5,
};

/// The error code of status 507.
const NO_ROOM: &str = "InsufficientStorage";

/// The error that stands for the death of a request's gateway.
const DEAD_GATEWAY: &str = "the gateway has died";

/// The time within which a write must fail for its claim to outlast a late request, even without a renewal.
const FRESH_CLAIM: Millis = 8_000;

/// Returns the key that the cache has for an object.
pub(super) fn cache_key(key: &str) -> String {
    format!("{}/{key}", bucket_of(key))
}

pub(super) fn request(method: &str, target: &str) -> Request {
    let request = Request::in_bucket(method, bucket_of(target), target);
    if is_unordered(target) {
        request.header(ORDER_HEADER, "any")
    } else {
        request
    }
}

impl Job {
    /// Makes one attempt at a write, and returns its ETag.
    pub(super) async fn write(
        &self,
        key: &str,
        effect: Effect,
        asks_through: bool,
    ) -> Result<String, Failure> {
        let began = now();
        let index = self.state().ledger.begin(began, key, effect.clone());
        self.world.history().asked += 1;
        info!(key, ?effect, asks_through, "a write begins");
        let start = |method, target: &str| {
            if asks_through {
                request(method, target).header("x-infinicache-write", "through")
            } else {
                request(method, target)
            }
        };
        let send = async |request| self.send(request).await.map(|response| response.etag());
        let put = |id| self.with_body(start("PUT", key), bytes_of(id).into());
        let may_use_library = !asks_through && !self.plan.requires_checksums;
        let (kind, result) = match &effect {
            // Only these go to the nodes directly.
            Effect::Put(id)
                if may_use_library && length_of(*id) > MAX_MD5_ETAG_BYTES && chance(70) =>
            {
                ("library put", self.put_with_library(key, *id).await)
            }
            Effect::Put(id) if chance(35) => {
                let create = start("POST", &format!("{key}?uploads"));
                ("multipart", self.upload(create, key, *id).await)
            }
            Effect::Put(id) if may_use_library && chance(30) => {
                ("library put", self.put_with_library(key, *id).await)
            }
            Effect::Put(id) => ("put", send(put(*id)).await),
            Effect::Create(id) => (
                "if-none-match",
                send(put(*id).header("if-none-match", "*")).await,
            ),
            Effect::Copy(source) => (
                "copy",
                send(start("PUT", key).header("x-amz-copy-source", &cache_key(source))).await,
            ),
            Effect::Delete => ("delete", send(start("DELETE", key)).await),
        };
        let goes_through = asks_through || bucket_of(key) == THROUGH;
        // Otherwise the request may still be on its way to the gateway. The library's errors do not tell.
        let has_ended = matches!(result, Err(Failure::Error(_))) && kind != "library put";
        // Faults of the pool can also delay a commit on its way to the leader, or a claim's renewals.
        let is_ordered = self.plan.saves != Saves::FailingPool
            || self.world.faults == Faults::Within && goes_through && now() - began < FRESH_CLAIM;
        if has_ended && is_ordered {
            self.state().ledger.fail(now(), key, index);
        }
        match (&result, &effect) {
            (Ok(_), _) => {
                self.world.count(kind);
                self.world.history().acknowledged += 1;
                self.state().ledger.acknowledge(now(), key, index);
                if goes_through {
                    self.world.count("write through");
                    self.record(key, Event::WrittenThrough);
                }
            }
            (Err(failure), Effect::Copy(source)) if failure.is(&["NoSuchKey"]) => {
                self.record(source, Event::Read(began, Seen::Absent));
            }
            (Err(failure), Effect::Create(_))
                if failure.is(&["PreconditionFailed", "ConditionalRequestConflict"]) => {}
            // A conditional write must be retried while another write of its key goes through.
            (Err(failure), Effect::Create(_))
                if failure.is(&["ServiceUnavailable"]) && self.state().ledger.attempts(key) > 1 => {
            }
            (Err(failure), _) => {
                let lacks_room = failure.is(&[NO_ROOM]) && self.state().origin_works_since <= began;
                if lacks_room || self.state().healthy_since <= began {
                    self.world.violation(format!("{kind} of {key} from {began} to {} failed while the origin worked: {failure:?}", now()));
                }
            }
        }
        result
    }

    /// Reads an object in a random way.
    pub(super) async fn read(&self, key: &str) {
        let began = now();
        let offset = range(0, 40) as usize * STAMP_INTERVAL;
        let (kind, request) = match range(0, 4) {
            0 => ("head", request("HEAD", key)),
            1 => (
                "ranged get",
                request("GET", key).header("range", &format!("bytes={offset}-{}", offset + 20_000)),
            ),
            _ => ("get", request("GET", key)),
        };
        let seen = match (self.send(request).await, kind) {
            (Ok(response), "head") => Ok(Seen::Length(
                response.header("content-length").parse().unwrap_or(0),
            )),
            (Ok(response), "get") => id_of(&response.body).map(Seen::Value),
            // Too short for a stamp.
            (Ok(response), _) if response.body.len() < 8 => return,
            (Ok(response), _) => id_of_range(offset, &response.body).map(Seen::Value),
            (Err(failure), _) if failure.is(&["NoSuchKey", "404"]) => Ok(Seen::Absent),
            // Even without faults, a download is cut off if its object is replaced.
            (Err(_), _) => return,
        };
        match seen {
            Ok(seen) => {
                self.world.count(kind);
                self.world.history().hits += u64::from(seen != Seen::Absent);
                self.record(key, Event::Read(began, seen));
            }
            Err(reason) => self.world.violation(format!("{kind} of {key}: {reason}")),
        }
    }

    /// Lists a bucket, which counts as a read of each key.
    pub(super) async fn list(&self, bucket: &str) {
        let began = now();
        let query = format!("?list-type=2&prefix={bucket}/");
        let Ok(response) = self.send(Request::in_bucket("GET", bucket, &query)).await else {
            return;
        };
        self.world.count("list");
        let listed = response.elements("Key");
        for (key, size) in listed.iter().zip(response.elements("Size")) {
            self.record(
                key,
                Event::Read(began, Seen::Length(size.parse().unwrap_or(0))),
            );
        }
        let keys = self.state().ledger.keys(&format!("{bucket}/"));
        for key in keys.iter().filter(|key| !listed.contains(key)) {
            self.record(key, Event::Read(began, Seen::Absent));
        }
    }

    /// Sends a request that the ledger does not learn of.
    pub(super) async fn send(&self, request: Request) -> Result<Response, Failure> {
        self.on_gateway(|gateway| request.send(gateway)).await
    }

    /// Runs `exchange` for as long as its gateway lives. A timeout would hide a write that never ends.
    async fn on_gateway<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        exchange: impl FnOnce(SocketAddr) -> F,
    ) -> Result<T, Failure> {
        let runs = Vec::from_iter(self.world.state().runs.values().cloned());
        let run = pick(&runs).ok_or(Failure::NotSent)?;
        let death = async {
            while run.process.is_alive() {
                sleep(Duration::from_secs(2)).await;
            }
        };
        let result = tokio::select! {
            biased;
            () = death => Err(Failure::Broken),
            result = Box::pin(exchange(run.s3())) => result,
        };
        match result {
            Err(Failure::Broken) if !run.process.is_alive() => {
                Err(Failure::Error(DEAD_GATEWAY.into()))
            }
            result => result,
        }
    }

    fn with_body(&self, request: Request, bytes: Bytes) -> Request {
        if self.plan.requires_checksums {
            request
                .header("content-md5", &content_md5(&bytes))
                .body(bytes)
        } else {
            request.body(bytes)
        }
    }

    async fn upload(&self, create: Request, key: &str, id: u64) -> Result<String, Failure> {
        let upload = self.send(create).await?.elements("UploadId").concat();
        let target = &format!("{key}?uploadId={upload}");
        let bytes = Bytes::from(bytes_of(id));
        let mut parts = Vec::new();
        for (number, part) in (1..).zip(bytes.chunks(bytes.len().div_ceil(range(1, 5) as usize))) {
            let request = request("PUT", &format!("{target}&partNumber={number}"));
            parts.push(self.send(self.with_body(request, bytes.slice_ref(part))));
        }
        let completing = async {
            let mut etags = Vec::new();
            for part in join_all(parts).await {
                etags.push(part?.etag());
            }
            self.send(request("POST", target).body(completion_document(&etags)))
                .await
        };
        let result = completing.await;
        if result.is_err() {
            // As SDKs do. If this fails too, the parts stay.
            let _ = self.send(request("DELETE", target)).await;
        }
        Ok(result?.etag())
    }

    /// Returns the client of `gateway`. It is kept, so that its links to the nodes stay open.
    fn library(&self, gateway: SocketAddr) -> BucketClient {
        let mut state = self.state();
        state
            .libraries
            .entry(gateway)
            .or_insert_with(|| bucket_client(gateway))
            .clone()
    }

    async fn put_with_library(&self, key: &str, id: u64) -> Result<String, Failure> {
        let put = |gateway| async move {
            let bucket = self.library(gateway).bucket(bucket_of(key));
            let result = bucket
                .put(key, vec![bytes_of(id).into()], &ObjectOptions::default())
                .await;
            info!(%gateway, error = ?result.as_ref().err(), "library put {key}");
            result.map_err(|error| match error.kind() {
                ErrorKind::NoRoom => Failure::Error(NO_ROOM.into()),
                _ => Failure::Error(error.to_string()),
            })
        };
        self.on_gateway(put).await
    }
}
