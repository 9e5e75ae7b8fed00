//! Reads a key with a GET, a download in ranges, a HEAD or a listing.

use std::net::SocketAddr;

use futures_util::future::join_all;
use infinicache_host::simulation::range;

use super::{
    library,
    request::{Failure, Request},
};
use crate::{
    draw::chance,
    history::{Completion, name},
    values::{bytes_of, id_of, id_of_start, length_of},
    world::World,
};

/// Reads `key` in a random way. An error describes a violation.
pub(super) async fn run(world: &World, gateway: SocketAddr, key: u8) -> Result<Completion, String> {
    if world.directed.is_none() && world.has_replicas() && chance(10) {
        read_listed(gateway).await;
    }
    match range(0, 6) {
        0 => get(world, gateway, key).await,
        1 => library::get(world, gateway, key).await,
        2 | 3 => download(world, gateway, key).await,
        4 => head(world, gateway, key).await,
        _ => list(world, gateway, key).await,
    }
}

/// Lists the keys, and reads the first so often that a follower leases the others in advance. The history checks
/// the reads that then rely on those leases.
async fn read_listed(gateway: SocketAddr) -> Option<()> {
    let listing = Request::new("GET", "?list-type=2&prefix=k").send(gateway);
    let keys = listing.await.ok()?.elements("Key");
    let [first, _, ..] = &keys[..] else {
        return None;
    };
    // In waves, because the first may have to start the follower's session.
    for _ in 0..4 {
        let read = |()| {
            Request::new("GET", first)
                .header("range", "bytes=0-7")
                .send(gateway)
        };
        join_all([(); 4].map(read)).await;
    }
    Some(())
}

fn failed(failure: &Failure) -> Result<Completion, String> {
    if failure.is(&["NoSuchKey", "404"]) {
        Ok(Completion::Absent)
    } else {
        failure.without_change()
    }
}

async fn get(world: &World, gateway: SocketAddr, key: u8) -> Result<Completion, String> {
    let response = match Request::new("GET", &name(key)).send(gateway).await {
        Ok(response) => response,
        Err(failure) => return failed(&failure),
    };
    let id = id_of(&response.body)?;
    world.state().etags.record(key, id, &response.etag())?;
    world.count("get");
    Ok(Completion::Value(id))
}

/// Reads the start of an object, and then another range with `If-Match`, as SDKs do.
async fn download(world: &World, gateway: SocketAddr, key: u8) -> Result<Completion, String> {
    let get = |first: usize, last: usize| {
        Request::new("GET", &name(key)).header("range", &format!("bytes={first}-{last}"))
    };
    let start = match get(0, range(7, 6_000) as usize).send(gateway).await {
        Ok(start) => start,
        Err(failure) => return failed(&failure),
    };
    let id = id_of_start(&start.body)?;
    let etag = start.etag();
    world.state().etags.record(key, id, &etag)?;

    let length = length_of(id);
    let first = range(0, length as u64) as usize;
    let last = range(first as u64, length as u64) as usize;
    match get(first, last)
        .header("if-match", &etag)
        .send(gateway)
        .await
    {
        Ok(part) => {
            let described = part.header("content-range");
            if described != format!("bytes {first}-{last}/{length}")
                || part.body != bytes_of(id)[first..=last]
            {
                return Err(format!(
                    "wrong bytes {first}-{last} of value {id}: {described}"
                ));
            }
            world.count("ranged get");
        }
        // The key has changed since the first request.
        Err(failure) if failure.is(&["PreconditionFailed"]) => {}
        Err(failure) => _ = failed(&failure)?,
    }
    Ok(Completion::Value(id))
}

async fn head(world: &World, gateway: SocketAddr, key: u8) -> Result<Completion, String> {
    match Request::new("HEAD", &name(key)).send(gateway).await {
        Ok(response) => {
            world.count("head");
            described(world, &response.etag(), response.header("content-length"))
        }
        Err(failure) => failed(&failure),
    }
}

/// Lists the keys in pages, until the page that has `key` or would have it.
async fn list(world: &World, gateway: SocketAddr, key: u8) -> Result<Completion, String> {
    let (wanted, limit) = (name(key), range(1, 5));
    let (mut token, mut listed) = (String::new(), Vec::new());
    loop {
        let query = format!("?list-type=2&prefix=k&max-keys={limit}&continuation-token={token}");
        let page = match Request::new("GET", &query).send(gateway).await {
            Ok(page) => page,
            Err(failure) => return failure.without_change(),
        };
        world.count("list");
        let keys = page.elements("Key");
        listed.extend_from_slice(&keys);
        if keys.len() as u64 > limit || !listed.is_sorted_by(|one, next| one < next) {
            return Err(format!("a listing in pages of {limit} has {listed:?}"));
        }
        if let Some(at) = keys.iter().position(|it| *it == wanted) {
            return described(
                world,
                &page.elements("ETag")[at],
                &page.elements("Size")[at],
            );
        }
        match page.elements("NextContinuationToken").pop() {
            Some(next) if listed.last() < Some(&wanted) => token = next,
            _ => return Ok(Completion::Absent),
        }
    }
}

/// Returns what an ETag and a size tell about a key.
fn described(world: &World, etag: &str, size: &str) -> Result<Completion, String> {
    match world.state().etags.value(etag) {
        Some(id) if size.parse() == Ok(length_of(id)) => Ok(Completion::Value(id)),
        Some(id) => Err(format!("value {id} is described with the size {size}")),
        None => Ok(Completion::Present),
    }
}
