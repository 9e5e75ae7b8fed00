//! Writes a value with a PUT, a multipart upload or a copy.

use std::{fmt::Write, net::SocketAddr, ops::Range};

use bytes::Bytes;
use futures_util::future::join_all;
use infinicache_host::simulation::range;

use super::{
    library,
    request::{Failure, Request},
};
use crate::{
    draw::chance,
    history::{BUCKET, Completion, name},
    values::bytes_of,
    world::World,
};

/// Writes the value `id` in a random way, if the header `condition` holds. An error describes a
/// violation.
pub(super) async fn run(
    world: &World,
    gateway: SocketAddr,
    key: u8,
    id: u64,
    condition: Option<(&'static str, String)>,
) -> Result<Completion, String> {
    let (target, bytes) = (name(key), Bytes::from(bytes_of(id)));
    // Few values are large enough for the library to send them to the nodes.
    if world.directed.is_none() && bytes.len() > library::MAX_MD5_ETAG_BYTES && chance(40) {
        return library::put(world, gateway, key, id, condition).await;
    }
    // Only the last request can change the key.
    let (kind, last) = match range(0, 5) {
        0 | 1 => (
            "multipart",
            upload(world, gateway, &target, id, bytes).await,
        ),
        2 => {
            let source = put_source(world, gateway, id, bytes).await;
            let copy = |it: String| Request::new("PUT", &target).header("x-amz-copy-source", &it);
            ("copy", source.map(copy))
        }
        3 => return library::put(world, gateway, key, id, condition).await,
        _ => ("put", Ok(Request::new("PUT", &target).body(bytes))),
    };
    let mut last = match last {
        Ok(last) => last,
        // The source of a part has been lost or evicted.
        Err(failure) if failure.is(&["NoSuchKey"]) => return Ok(Completion::Failed),
        Err(failure) => return failure.without_change(),
    };
    if let Some((name, value)) = &condition {
        last = last.header(name, value);
    }
    let condition = condition.map(|it| it.0);
    match last.send(gateway).await {
        Ok(response) => {
            world.state().etags.record(key, id, &response.etag())?;
            world.count(kind);
            condition.into_iter().for_each(|it| world.count(it));
            Ok(Completion::Done)
        }
        Err(failure) if failure.is(&["PreconditionFailed"]) => Ok(Completion::Refused),
        // Either the source or the target is missing.
        Err(failure) if failure.is(&["NoSuchKey"]) && kind == "copy" => Ok(Completion::Failed),
        Err(failure) if failure.is(&["NoSuchKey"]) && condition == Some("if-match") => {
            Ok(Completion::Refused)
        }
        Err(failure) => failure.of_change(),
    }
}

/// Stores the value `id` under a key of its own, and returns that as the source of a copy.
async fn put_source(
    world: &World,
    gateway: SocketAddr,
    id: u64,
    bytes: Bytes,
) -> Result<String, Failure> {
    let key = format!("source{id}");
    let source = format!("{BUCKET}/{key}");
    world.state().other_keys.push(source.clone());
    if chance(50) {
        Request::new("PUT", &key).body(bytes).send(gateway).await?;
    } else {
        // A copy shares the extents of this source.
        let upload = Upload::create(gateway, &key).await?;
        let etag = upload.put_part(gateway, 1, bytes).await?;
        upload.complete(gateway, &[etag]).await?;
    }
    Ok(source)
}

/// Uploads or copies the parts of a value concurrently, and returns the request that completes it.
async fn upload(
    world: &World,
    gateway: SocketAddr,
    key: &str,
    id: u64,
    bytes: Bytes,
) -> Result<Request, Failure> {
    let upload = Upload::create(gateway, key).await?;
    if chance(30) {
        // This part is replaced, or is left out of the completion.
        let number = range(1, 4) as usize;
        upload.put_part(gateway, number, "obsolete".into()).await?;
    }
    let source = if chance(20) {
        Some(put_source(world, gateway, id, bytes.clone()).await?)
    } else {
        None
    };
    let part_bytes = bytes.len().div_ceil(range(1, 4) as usize);
    let starts = (0..bytes.len()).step_by(part_bytes);
    let parts = (1..).zip(starts).map(async |(number, start)| {
        let range = start..bytes.len().min(start + part_bytes);
        match &source {
            Some(source) => upload.copy_part(gateway, number, source, range).await,
            None => upload.put_part(gateway, number, bytes.slice(range)).await,
        }
    });
    let etags: Result<Vec<_>, _> = join_all(parts).await.into_iter().collect();
    Ok(upload.completion(&etags?))
}

/// A multipart upload, which any gateway can continue.
#[derive(Clone)]
pub(crate) struct Upload {
    key: String,
    id: String,
}

impl Upload {
    pub(crate) async fn create(gateway: SocketAddr, key: &str) -> Result<Self, Failure> {
        let request = Request::new("POST", &format!("{key}?uploads"));
        let id = request.send(gateway).await?.elements("UploadId").pop();
        Ok(Self {
            key: key.to_owned(),
            id: id.expect("an upload has an ID"),
        })
    }

    /// Uploads a part, and returns its ETag.
    pub(crate) async fn put_part(
        &self,
        gateway: SocketAddr,
        number: usize,
        bytes: Bytes,
    ) -> Result<String, Failure> {
        Ok(self.part(number).body(bytes).send(gateway).await?.etag())
    }

    /// Completes the upload from the parts with `etags`.
    pub(crate) async fn complete(
        &self,
        gateway: SocketAddr,
        etags: &[String],
    ) -> Result<(), Failure> {
        self.completion(etags).send(gateway).await.map(drop)
    }

    async fn copy_part(
        &self,
        gateway: SocketAddr,
        number: usize,
        source: &str,
        range: Range<usize>,
    ) -> Result<String, Failure> {
        let range = format!("bytes={}-{}", range.start, range.end - 1);
        let request = self.part(number).header("x-amz-copy-source", source);
        let request = request.header("x-amz-copy-source-range", &range);
        Ok(request.send(gateway).await?.etag())
    }

    fn part(&self, number: usize) -> Request {
        let Self { key, id } = self;
        Request::new("PUT", &format!("{key}?uploadId={id}&partNumber={number}"))
    }

    fn completion(&self, etags: &[String]) -> Request {
        Request::new("POST", &format!("{}?uploadId={}", self.key, self.id))
            .body(completion_document(etags))
    }
}

/// Returns the document that completes an upload from the parts with `etags`.
pub(crate) fn completion_document(etags: &[String]) -> String {
    let mut parts = String::new();
    for (number, etag) in (1..).zip(etags) {
        let _ = write!(
            parts,
            "<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"
        );
    }
    format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>")
}
