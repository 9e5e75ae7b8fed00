//! Writes and reads a key by a random protocol, through a random proxy or front. A key starts with its bucket.

use std::time::Duration;

use bytes::Bytes;
use infinicache_client::{Client, ObjectOptions};
use infinicache_host::simulation::range;
use redis_protocol::resp2::types::BytesFrame;
use tokio::time::timeout;
use tracing::info;

use crate::{
    directed::hosts::{Outcome, eventually},
    draw::{one_of, pick},
    history::BUCKET,
    redis::Redis,
    s3::{Request, bucket_client, completion_document},
    values::stamped,
    world::{Run, World},
};

/// How long a client waits. It is longer than the cache's own timeouts for hung nodes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(45);

/// Stores a value of `size` bytes that is stamped with `number`, until that succeeds. Returns the key and the value.
pub(super) async fn write_stamped(
    world: &World,
    key: String,
    number: u64,
    size: u64,
) -> Outcome<(String, Vec<u8>)> {
    let value = stamped(number, size as usize);
    eventually(|| write(world, &key, value.clone().into())).await?;
    Ok((key, value))
}

/// Stores `value`. After an error the outcome is unknown.
pub(super) async fn write(world: &World, key: &str, value: Bytes) -> Outcome {
    let (bucket, name) = split(key);
    // Only the gateway writes back.
    let way = range(0, if bucket == BUCKET { 3 } else { 5 });
    let size = value.len();
    let writing = async {
        let run = any_proxy(world)?;
        match way {
            0 => {
                let put = Request::in_bucket("PUT", bucket, name).body(value);
                put.send(run.s3()).await.map(drop).map_err(describe)
            }
            1 => upload(&run, bucket, name, value).await,
            2 => {
                let bucket = bucket_client(run.s3()).bucket(bucket);
                let options = ObjectOptions::default();
                let put = bucket.put(name, vec![value], &options);
                put.await.map(drop).map_err(describe)
            }
            3 => over_redis(&run, &[b"SET", key.as_bytes(), &value])
                .await
                .map(drop),
            _ => library(&run)
                .await?
                .put(key, value)
                .await
                .map(drop)
                .map_err(describe),
        }
    };
    let written = within_timeout(writing).await;
    info!(key, size, way, ?written, "a write has ended");
    written
}

/// Returns the value of `key`, or `None` for anything that a client takes for a miss.
pub(super) async fn read(world: &World, key: &str) -> Outcome<Option<Bytes>> {
    let (bucket, name) = split(key);
    let way = range(0, 4);
    let unless_miss = |read: Result<Bytes, infinicache_client::Error>| match read {
        Err(error) if error.is_miss() => Ok(None),
        read => read.map(Some).map_err(describe),
    };
    let reading = async {
        let run = any_proxy(world)?;
        match way {
            0 => match Request::in_bucket("GET", bucket, name).send(run.s3()).await {
                Err(failure) if failure.is(&["NoSuchKey"]) => Ok(None),
                response => Ok(Some(response.map_err(describe)?.body.into())),
            },
            1 => unless_miss(bucket_client(run.s3()).bucket(bucket).get(name).await),
            2 => match over_redis(&run, &[b"GET", key.as_bytes()]).await {
                Ok(BytesFrame::BulkString(value)) => Ok(Some(value)),
                Err(error) if !error.starts_with("LOST") => Err(error),
                _ => Ok(None),
            },
            _ => unless_miss(library(&run).await?.get(key).await),
        }
    };
    let read = within_timeout(reading).await;
    let size = read.as_ref().map(|value| value.as_ref().map(Bytes::len));
    info!(key, way, ?size, "a read has ended");
    read
}

/// Deletes `key`. After an error the outcome is unknown.
pub(super) async fn delete(world: &World, key: &str) -> Outcome {
    let (bucket, name) = split(key);
    let deleting = Request::in_bucket("DELETE", bucket, name).send(any_proxy(world)?.s3());
    within_timeout(async { deleting.await.map(drop).map_err(describe) }).await
}

/// Runs `request` for as long as a client waits.
pub(super) async fn within_timeout<T>(request: impl Future<Output = Outcome<T>>) -> Outcome<T> {
    let result = timeout(REQUEST_TIMEOUT, request).await;
    result.map_err(describe).flatten()
}

/// Returns the keys of `bucket`.
pub(super) async fn list(world: &World, bucket: &str) -> Outcome<Vec<String>> {
    let request = Request::in_bucket("GET", bucket, "?list-type=2");
    let response = request
        .send(any_proxy(world)?.s3())
        .await
        .map_err(describe)?;
    let names = response.elements("Key").into_iter();
    Ok(names.map(|name| format!("{bucket}/{name}")).collect())
}

/// Returns the bucket of `key`, and its name there and at an origin.
pub(super) fn split(key: &str) -> (&str, &str) {
    key.split_once('/').expect("a key starts with its bucket")
}

async fn upload(run: &Run, bucket: &str, name: &str, value: Bytes) -> Outcome {
    let send = async |request: Request| request.send(run.s3()).await.map_err(describe);
    let created = send(Request::in_bucket(
        "POST",
        bucket,
        &format!("{name}?uploads"),
    ))
    .await?;
    let target = format!("{name}?uploadId={}", created.elements("UploadId").concat());
    let mut etags = Vec::new();
    let last_bytes = one_of(&[value.len() / 2, value.len().min(2_000) / 2]);
    for (number, part) in (1..).zip(value.chunks(value.len() - last_bytes)) {
        let put = Request::in_bucket("PUT", bucket, &format!("{target}&partNumber={number}"));
        etags.push(send(put.body(value.slice_ref(part))).await?.etag());
    }
    let completion = Request::in_bucket("POST", bucket, &target).body(completion_document(&etags));
    send(completion).await.map(drop)
}

async fn over_redis(run: &Run, words: &[&[u8]]) -> Outcome<BytesFrame> {
    let mut redis = Redis::connect(run.redis()).await.map_err(describe)?;
    match redis.ask(words).await.map_err(describe)? {
        BytesFrame::Error(error) => Err(error.to_string()),
        reply => Ok(reply),
    }
}

async fn library(run: &Run) -> Outcome<Client> {
    let connecting = Client::connect([run.redis().to_string()]);
    connecting.await.map_err(describe)
}

fn any_proxy(world: &World) -> Outcome<Run> {
    let state = world.state();
    let runs = Vec::from_iter(state.runs.values().chain(&state.front).cloned());
    pick(&runs).ok_or_else(|| "there is no proxy".into())
}

fn describe(error: impl std::fmt::Debug) -> String {
    format!("{error:?}")
}
