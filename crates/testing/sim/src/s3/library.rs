//! Reads and writes with the library, which exchanges large values with the nodes.

use std::{net::SocketAddr, time::Duration};

use bytes::Bytes;
use infinicache_client::{BucketClient, BucketOptions, Error, ErrorKind, ObjectOptions};

use crate::{
    draw::chance,
    history::{BUCKET, Completion, name},
    values::{bytes_of, id_of},
    world::World,
};

/// The size up to which the library sends a value through the gateway.
pub(crate) const MAX_MD5_ETAG_BYTES: usize = 512 << 10;

/// Returns a client of `gateway` that never repeats a request.
pub(crate) fn bucket_client(gateway: SocketAddr) -> BucketClient {
    // A retry could apply a write twice, as with any S3 client.
    let options = BucketOptions::default().failover_wait(Duration::ZERO);
    let client = options.build([format!("http://{gateway}")]);
    client.expect("the address is valid")
}

/// Reads `key`. An error describes a violation.
pub(super) async fn get(world: &World, gateway: SocketAddr, key: u8) -> Result<Completion, String> {
    let bucket = bucket_client(gateway).bucket(BUCKET);
    match bucket.get_range(&name(key), None, ..).await {
        Ok((bytes, info)) => {
            let id = id_of(&bytes)?;
            world.state().etags.record(key, id, &info.etag)?;
            world.count("library get");
            Ok(Completion::Value(id))
        }
        Err(error) if error.is_miss() => Ok(Completion::Absent),
        Err(error) => failed(&error),
    }
}

/// Writes the value `id`, if the header `condition` holds. An error describes a violation.
pub(super) async fn put(
    world: &World,
    gateway: SocketAddr,
    key: u8,
    id: u64,
    condition: Option<(&'static str, String)>,
) -> Result<Completion, String> {
    let options = match &condition {
        Some(("if-match", etag)) => ObjectOptions::default().if_match(etag),
        Some(_) => ObjectOptions::default().if_absent(),
        None => ObjectOptions::default(),
    };
    let bucket = bucket_client(gateway).bucket(BUCKET);
    let value = Bytes::from(bytes_of(id));
    if world.directed.is_none() && value.len() > MAX_MD5_ETAG_BYTES && chance(70) {
        // This write opens the links to the nodes.
        world.add_other_key(&format!("{BUCKET}/earlier"));
        let earlier = bucket
            .put("earlier", vec![value.clone()], &ObjectOptions::default())
            .await;
        if let Err(error) = earlier {
            failed(&error)?;
        }
    }
    match bucket.put(&name(key), vec![value], &options).await {
        Ok(etag) => {
            world.state().etags.record(key, id, &etag)?;
            world.count("library put");
            Ok(Completion::Done)
        }
        Err(error) => match error.kind() {
            ErrorKind::PreconditionFailed | ErrorKind::NotFound if condition.is_some() => {
                Ok(Completion::Refused)
            }
            _ => failed(&error),
        },
    }
}

fn failed(error: &Error) -> Result<Completion, String> {
    match error.kind() {
        ErrorKind::OutcomeUnknown => Ok(Completion::Unknown),
        kind if error.is_retryable() || kind == ErrorKind::NoRoom => Ok(Completion::Failed),
        _ => Err(format!("unexpected error of the library: {error}")),
    }
}
