//! A client that writes values with attributes, and the check that attributes belong to their bytes.

use std::time::Duration;

use bytes::Bytes;
use infinicache_engine::{CommitOutcome, Error, upload};
use infinicache_remote::{
    LeaderClient, ProxyOptions, ProxySet, ReadFailure, ReadOptions, ValueReader,
};
use infinicache_wire::{Attributes, Condition, Expiry, WriteOptions};

use crate::{
    draw::chance,
    world::{Run, World},
};

const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects to `run`.
pub(crate) async fn connect(run: &Run) -> Option<LeaderClient> {
    let (addresses, options) = (vec![run.redis().into()], ProxyOptions::default());
    let proxies = ProxySet::connect(addresses, options, None, 16 << 20).await;
    proxies.ok()?.all().first().cloned()
}

/// Generates the attributes of the value with this ID.
fn attributes_of(id: u64) -> Attributes {
    let padding = "x".repeat((id * 131 % 4_000) as usize);
    Attributes::new([("etag", id.to_string()), ("padding", padding)]).expect("the pairs are valid")
}

/// Records a violation unless `found` are the attributes that the value `id` was written with.
pub(crate) fn check(world: &World, place: &str, id: u64, found: Option<&Attributes>) {
    let has_any = world.state().with_attributes.contains(&id);
    if found != has_any.then(|| attributes_of(id)).as_ref() {
        let etag = found.map(|it| it.get("etag"));
        world.violation(format!(
            "value {id} has wrong attributes in {place}: {etag:?}, expected any: {has_any}"
        ));
    }
}

/// Stores the value `id`, usually with attributes. Returns whether the condition held.
///
/// # Errors
///
/// The outer error means that nothing has changed. After the inner one, the outcome is unknown.
pub(crate) async fn write(
    world: &World,
    leader: &LeaderClient,
    key: &[u8],
    (id, bytes): (u64, Bytes),
    (if_absent, ttl_ms): (bool, u64),
) -> Result<Result<bool, Error>, Error> {
    let upload = upload(leader, key, Some(bytes.len() as u64), bytes).await?;
    if chance(80) {
        world.state().with_attributes.insert(id);
        leader.set_attributes(upload.write(), attributes_of(id));
    }
    let options = WriteOptions {
        condition: if_absent.then_some(Condition::Absent),
        expiry: match ttl_ms {
            0 => Expiry::Never,
            ttl_ms => Expiry::After(ttl_ms),
        },
        ..WriteOptions::default()
    };
    let outcome = upload.commit(&options).await;
    Ok(outcome.map(|it| matches!(it, CommitOutcome::Stored { .. })))
}

/// Returns the bytes and the attributes of a value, or `None` if the key does not exist.
pub(crate) async fn read(
    leader: &LeaderClient,
    key: &[u8],
) -> Result<Option<(Vec<u8>, Option<Attributes>)>, Error> {
    let Some(found) = leader.locate(key).await? else {
        return Ok(None);
    };
    let attributes = found.located().attributes.clone();
    let (key, options) = (Bytes::copy_from_slice(key), ReadOptions::new(READ_TIMEOUT));
    let mut reader = ValueReader::new(leader.clone(), Some(key), found, 0..u64::MAX, options);
    let bytes = match reader.copy_next(u64::MAX).await {
        Ok(bytes) => bytes.to_vec(),
        Err(ReadFailure::Failed(error)) => return Err(error),
        Err(_) => return Err(Error::Unreachable("the value has changed".into())),
    };
    Ok(Some((bytes, attributes)))
}
