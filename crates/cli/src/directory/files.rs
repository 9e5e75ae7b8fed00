//! Finds all files of a directory: the cache's own values, and the objects of origins.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use infinicache_client::Client;
use infinicache_engine::Error;
use infinicache_remote::{LeaderClient, ProxySet};
use infinicache_wire::{
    give_up::WriteState,
    listing::{ListEntry, ListRequest},
    write_back::{BacklogReply, BacklogRequest},
};

use super::batch::with_retries;
use crate::{
    connect::Servers,
    exit::ExitReason,
    key::Key,
    listing::{self, BATCH},
    origins::{Origins, Source},
};

/// The size of each key, or `None` if the user may not read it.
pub type Files = BTreeMap<Bytes, Option<u64>>;

/// Returns the files under `prefix`, including those that are not cached or not flushed.
///
/// # Errors
///
/// If some of them cannot be listed: the rest would look complete.
pub async fn list(servers: &Servers, client: &Client, prefix: &[u8]) -> Result<Files> {
    let proxies = servers.proxies().await?;
    let origins = Origins::load(servers, &proxies).await?;
    let is_own = |key: &Bytes| origins.policy_of(key).1 == Source::Cache;
    let mut files = if let Some(files) = list_values(&proxies, &origins, prefix).await? {
        files
    } else {
        let mut keys = listing::sorted_keys(client, prefix).await?;
        keys.retain(is_own);
        look_up_values(&proxies, &keys).await?
    };
    files.retain(|key, _| is_own(key));
    for part in origins.within(prefix) {
        let what = || format!("cannot list the origin of {}", Key::from_bytes(part));
        let leader = proxies.owner(part);
        let objects = list_origin(leader, &origins, part)
            .await
            .with_context(what)?;
        files.extend(objects.into_iter().map(|it| (it.key, Some(it.size))));
        check_losses(leader, part).await.with_context(what)?;
    }
    // S3 tools mark a directory with an empty value whose key ends in a slash.
    files.retain(|key, size| *size != Some(0) || !key.ends_with(b"/"));
    Ok(files)
}

/// Returns the objects that the origin of `prefix` has, or will have after its unflushed writes.
///
/// # Errors
///
/// If the origin has no listing or fails, or the user may not list it.
pub async fn list_origin(
    leader: &LeaderClient,
    origins: &Origins,
    prefix: &[u8],
) -> Result<Vec<ListEntry>> {
    let policy = origins.policy_of(prefix);
    ensure!(
        policy.1 == Source::Store,
        "a web server has no listing: get each key by its name"
    );
    let mut request = ListRequest {
        prefix: Bytes::copy_from_slice(prefix),
        ..ListRequest::default()
    };
    let mut files = Vec::new();
    loop {
        let page = with_retries(async || Ok(leader.list_keys(&request).await?)).await?;
        for entry in page.entries {
            // The policy of a longer prefix hides this origin's objects.
            if origins.policy_of(&entry.key) == policy {
                files.push(entry);
            }
        }
        request.after = page.next;
        if request.after.is_none() {
            return Ok(files);
        }
    }
}

/// Returns the cached values under `prefix` from the ordered index, or `None` if each must be looked up.
async fn list_values(
    proxies: &ProxySet,
    origins: &Origins,
    prefix: &[u8],
) -> Result<Option<Files>> {
    // Only a lookup reveals an origin that is not among the policies, which are those of the first cache.
    let ([leader], true) = (proxies.all(), origins.is_known()) else {
        return Ok(None);
    };
    // A leader keeps indexing what was listed, which could otherwise be all its keys.
    if !prefix.contains(&b'/') {
        return Ok(None);
    }
    let mut request = ListRequest {
        prefix: Bytes::copy_from_slice(prefix),
        ..ListRequest::default()
    };
    let mut files = Files::new();
    loop {
        let list = async || match leader.list_cached_keys(&request).await {
            Ok(page) => Ok(Some(page)),
            // The leader is too old, or the user may not read all keys.
            Err(Error::Refused(_)) => Ok(None),
            Err(error) => Err(error.into()),
        };
        let Some(page) = with_retries(list).await? else {
            return Ok(None);
        };
        files.extend(page.entries.into_iter().map(|it| (it.key, Some(it.size))));
        request.after = page.next;
        if request.after.is_none() {
            return Ok(Some(files));
        }
    }
}

/// Returns those of `keys` that still exist.
async fn look_up_values(proxies: &ProxySet, keys: &[Bytes]) -> Result<Files> {
    let mut files = Files::new();
    for (index, leader) in proxies.all().iter().enumerate() {
        let owned = Vec::from_iter(
            keys.iter()
                .filter(|key| proxies.owner_index(key) == index)
                .cloned(),
        );
        for batch in owned.chunks(BATCH) {
            let replies =
                with_retries(async || Ok(leader.peek_many(batch.to_vec()).await?)).await?;
            for (key, reply) in batch.iter().zip(replies) {
                let size = match reply {
                    // Only this reveals an origin to a user who does not see the policies.
                    Ok(Some(value)) if value.located().has_origin => {
                        bail!(Error::Refused(format!(
                            "{} has an origin, and listing that requires a user with all keys and INFO",
                            Key::from_bytes(&key[..])
                        ).into()))
                    }
                    Ok(Some(value)) => Some(value.located().size),
                    Ok(None) => continue,
                    // Its download reports that.
                    Err(Error::Refused(_)) => None,
                    Err(error) => return Err(error.into()),
                };
                files.insert(key.clone(), size);
            }
        }
    }
    Ok(files)
}

/// Looks for the writes under `prefix` that are lost and not replaced, because a listing omits their keys.
///
/// # Errors
///
/// If there is one, or the cache does not respond.
pub async fn check_losses(leader: &LeaderClient, prefix: &[u8]) -> Result<()> {
    let prefix = &Bytes::copy_from_slice(prefix);
    let mut lost = BTreeSet::new();
    let mut after = 0;
    loop {
        let list = async || match leader.backlog(prefix, BacklogRequest::List(after)).await {
            Ok(BacklogReply::Writes(writes)) => Ok(writes),
            // An earlier release has no such list, and a user who only reads may not get it.
            Ok(_) | Err(Error::Refused(_)) => Ok(Vec::new()),
            Err(error) => Err(error.into()),
        };
        let writes = with_retries(list).await?;
        if writes.is_empty() {
            break;
        }
        for write in writes {
            after = write.sequence;
            if write.state == WriteState::Lost {
                lost.insert(write.name);
            } else {
                lost.remove(&write.name);
            }
        }
    }
    let Some(name) = lost.first() else {
        return Ok(());
    };
    let summary = format!("{name:?} was lost before its flush: see infinicache flush --help");
    Err(ExitReason::Incomplete { summary, status: 4 }.into())
}
