//! Sends the clients' commands as S3 requests, so that the history checks the gateway.
//!
//! Each command has several forms, of which the seed picks one:
//!
//! - `read`: a GET, a download in ranges, a HEAD or a listing;
//! - `write`: a PUT, a multipart upload or a copy, each with or without a condition.
//!
//! `request` is the HTTP client. `library` uses the Rust library instead.

mod library;
mod read;
mod request;
mod write;

use std::net::SocketAddr;

use infinicache_engine::Error;
use infinicache_remote::LeaderClient;
use infinicache_wire::{HiddenDatabase, listing::ListRequest};

pub(crate) use self::{
    library::{MAX_MD5_ETAG_BYTES, bucket_client},
    request::{Failure, Request, Response},
    write::{Upload, completion_document},
};
use crate::{
    draw::chance,
    history::{BUCKET, Completion, Invocation, name},
    scenario::Directed,
    world::World,
};

/// Returns a command that S3 can express in place of a random one. S3 has no TTLs, but `If-Match`.
pub(crate) fn adapt(world: &World, command: Invocation) -> Invocation {
    let key = command.key();
    let replace = world
        .state()
        .etags
        .last_seen(key)
        .map(|expected| Invocation::Replace {
            key,
            value: 0,
            expected,
        });
    match command {
        Invocation::Expire { .. } => replace.unwrap_or(Invocation::Get { key }),
        Invocation::Set { if_absent, .. } => {
            let set = Invocation::Set {
                key,
                value: 0,
                if_absent,
                after: 0,
            };
            replace.filter(|_| !if_absent && chance(30)).unwrap_or(set)
        }
        command => command,
    }
}

/// Runs `command` on `gateway`. An error describes a violation.
pub(crate) async fn run(
    world: &World,
    gateway: SocketAddr,
    command: Invocation,
) -> Result<Completion, String> {
    match command {
        Invocation::Get { key } => read::run(world, gateway, key).await,
        Invocation::Set {
            key,
            value,
            if_absent,
            after: 0,
        } => {
            let condition = if_absent.then(|| ("if-none-match", "*".to_owned()));
            write::run(world, gateway, key, value, condition).await
        }
        Invocation::Replace {
            key,
            value,
            expected,
        } => {
            let etag = world.state().etags.of(expected);
            let condition = ("if-match", etag.expect("a client has seen the ETag"));
            write::run(world, gateway, key, value, Some(condition)).await
        }
        Invocation::Delete { key } => delete(world, gateway, key).await,
        Invocation::Set { .. } | Invocation::Expire { .. } => unreachable!("S3 has no TTLs"),
    }
}

async fn delete(world: &World, gateway: SocketAddr, key: u8) -> Result<Completion, String> {
    // No object has this ETag, so only the delete of an absent key succeeds.
    if world
        .directed
        .is_none_or(|it| it == Directed::RetriedChange)
        && chance(25)
    {
        let request = Request::new("DELETE", &name(key)).header("if-match", "\"0\"");
        match request.send(gateway).await {
            Ok(_) => return Ok(Completion::Deleted),
            Err(failure) if failure.is(&["PreconditionFailed"]) => {}
            Err(failure) => return failure.of_change(),
        }
    }
    let request = if chance(70) {
        Request::new("DELETE", &name(key))
    } else {
        let document = format!("<Delete><Object><Key>{}</Key></Object></Delete>", name(key));
        Request::new("POST", "?delete").body(document)
    };
    match request.send(gateway).await {
        Ok(_) => {
            world.count("delete");
            Ok(Completion::Deleted)
        }
        Err(failure) => failure.of_change(),
    }
}

/// Reads a key that is outside the checked history.
pub(crate) async fn get(gateway: SocketAddr, key: &str) -> Result<Vec<u8>, Failure> {
    Ok(Request::new("GET", key).send(gateway).await?.body)
}

/// Writes a key that is outside the checked history.
pub(crate) async fn put(gateway: SocketAddr, key: &str, body: Vec<u8>) -> Result<(), Failure> {
    Request::new("PUT", key)
        .body(body)
        .send(gateway)
        .await
        .map(drop)
}

/// Like [`put`], but asks a write-back bucket to write through.
pub(crate) async fn put_through(
    gateway: SocketAddr,
    key: &str,
    body: bytes::Bytes,
) -> Result<(), Failure> {
    let request = Request::new("PUT", key).header("x-infinicache-write", "through");
    request.body(body).send(gateway).await.map(drop)
}

/// Copies between keys that are outside the checked history.
pub(crate) async fn copy(gateway: SocketAddr, from: &str, to: &str) -> Result<(), Failure> {
    let request = Request::new("PUT", to).header("x-amz-copy-source", &format!("{BUCKET}/{from}"));
    request.send(gateway).await.map(drop)
}

/// Deletes a key that is outside the checked history.
pub(crate) async fn delete_key(gateway: SocketAddr, key: &str) -> Result<(), Failure> {
    Request::new("DELETE", key).send(gateway).await.map(drop)
}

/// Deletes what is left of unfinished uploads, which would otherwise expire after a day.
pub(crate) async fn delete_uploads(leader: &LeaderClient) -> Result<(), Error> {
    let uploads = leader.hidden(HiddenDatabase::Uploads);
    for entry in uploads.list_keys(&ListRequest::default()).await?.entries {
        uploads.control().delete([entry.key]).await?;
    }
    Ok(())
}
