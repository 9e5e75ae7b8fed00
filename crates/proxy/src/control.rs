//! The `IC.*` commands: what a smart client and the proxy agree on.
//!
//! Their grammar and documents are those of [`infinicache_wire::control`]. Each
//! function answers one command.

use std::ops::Range;

use bytes::Bytes;
use infinicache_engine::{Holders, Pool, Terms};
use infinicache_host::clock;
use infinicache_wire::{
    WriteId,
    control::{CommitReply, ControlCommand, Located, Opened, PoolStatus},
    front::ValueReference,
    token::Permission,
};
use redis_protocol::resp2::types::BytesFrame;
use serde::Serialize;

use crate::{
    cache::{Cache, handover},
    capacity::open_writes::RoomFor,
    command::Answer,
    connection_resources::ConnectionResources,
    deprecated::LocatedWithExpiry,
    metadata::catalog::ObjectRef,
    tiers::{Tiers, check_writable},
};

/// To a smart client it is an exchange to ask for more room.
const ROOM: RoomFor = RoomFor::Ahead(16 << 20);

/// Answers one of the commands, of a connection that owns what it opened before.
pub(crate) async fn run(
    cache: &Cache,
    tiers: &Tiers,
    owned: &mut ConnectionResources,
    command: ControlCommand,
) -> Answer {
    match command {
        ControlCommand::Nodes => nodes(cache),
        ControlCommand::Open {
            key,
            size,
            proposal,
            direct,
            blind,
        } => {
            check_writable(cache, &key)?;
            // It is copied, or a long-lived key would keep its whole read buffer.
            let key = Bytes::copy_from_slice(&key);
            let opening = cache.writes().open_on(key, size, blind, ROOM, &proposal);
            let opened = opening.await?;
            open(cache, owned, opened, direct)
        }
        ControlCommand::Reserve { write, bytes } => {
            let reserved = cache.writes().ensure_capacity(write, bytes).await?;
            let reserved = i64::try_from(reserved).unwrap_or(i64::MAX);
            Ok(BytesFrame::Integer(reserved))
        }
        ControlCommand::Replace {
            write,
            index,
            direct,
        } => replace(cache, write, index, direct).await,
        ControlCommand::Commit { write, size, terms } => commit(cache, write, size, terms).await,
        ControlCommand::Abort { write } => {
            cache.abort(write);
            ok()
        }
        ControlCommand::Locate {
            key, peek: true, ..
        } => {
            let found = cache.metadata().peek(&key);
            cache.metadata().until_logged(&key).await?;
            found.map_or(Ok(BytesFrame::Null), |found| {
                locate_reply(cache, &found, None, false)
            })
        }
        ControlCommand::Locate { key, direct, .. } => {
            locate(cache, tiers, owned, &key, direct).await
        }
        ControlCommand::Release { lease } => {
            cache.metadata().read_leases.release(lease);
            ok()
        }
        ControlCommand::ReleaseWrite { write } => {
            owned.release_one_of(write);
            ok()
        }
        // What follows is the relay's.
        ControlCommand::Link => ok(),
    }
}

fn nodes(cache: &Cache) -> Answer {
    let settings = cache.settings();
    document(&PoolStatus {
        epoch: settings.epoch.get(),
        data: settings.code.data() as u8,
        parity: settings.code.parity() as u8,
        max_object_bytes: settings.max_object_bytes,
        nodes: cache.nodes().availability().status(),
        proxies: settings.proxies.borrow(),
    })
}

fn open(
    cache: &Cache,
    owned: &mut ConnectionResources,
    mut opened: Opened,
    direct: bool,
) -> Answer {
    owned.opened(opened.write);
    opened.reference = handover::reference(cache, opened.write);
    if direct {
        let members = opened.members.iter().copied();
        opened.routes = cache
            .nodes()
            .routes()
            .to(members, opened.write, Permission::Put);
    }
    document(&opened)
}

async fn replace(cache: &Cache, write: WriteId, index: u8, direct: bool) -> Answer {
    let mut placed = cache.replace(write, index).await?;
    if direct {
        let route = cache
            .nodes()
            .routes()
            .to([placed.member], write, Permission::Put);
        placed.route = route.into_iter().next();
    }
    document(&placed)
}

async fn commit(cache: &Cache, write: WriteId, size: u64, terms: Terms) -> Answer {
    let committed = cache.commit(write, size, &terms).await?;
    document(&CommitReply::from(committed))
}

async fn locate(
    cache: &Cache,
    tiers: &Tiers,
    owned: &mut ConnectionResources,
    key: &[u8],
    direct: bool,
) -> Answer {
    let mut found = tiers
        .resolve(cache, key, cache.metadata().find(key))
        .await?;
    if found.as_ref().is_some_and(|it| it.0.parts().is_some()) {
        found = Box::pin(cache.merge_parts(&Bytes::copy_from_slice(key))).await?;
    }
    let found = match found {
        Some(found) => tiers.restores.on_nodes(cache, found).await?,
        None => None,
    };
    cache.metrics().served().read(found.is_some());
    let Some(found) = found else {
        return Ok(BytesFrame::Null);
    };
    // What fits one stripe is read anew if it is replaced meanwhile.
    let lease = match found.geometry().stripes() {
        ..=1 => None,
        _ => cache.metadata().read_leases.grant(&found, clock::now()),
    };
    lease.into_iter().for_each(|lease| owned.granted(lease));
    locate_reply(cache, &found, lease, direct)
}

fn locate_reply(cache: &Cache, found: &ObjectRef, lease: Option<u64>, direct: bool) -> Answer {
    document(&LocatedWithExpiry {
        located: located(cache, found, lease, direct),
        expires_at: found.0.expiration().at_ms(),
    })
}

/// A part of a value that was found, as a front reads it; none, if it has to be read here.
pub(crate) fn refer(
    cache: &Cache,
    owned: &mut ConnectionResources,
    found: &ObjectRef,
    range: Range<u64>,
) -> Option<Bytes> {
    let is_whole = found.0.parts().is_none();
    let has_enough = is_whole && found.0.chunks_left() >= found.geometry().code().data();
    let lease = has_enough.then(|| cache.metadata().read_leases.grant(found, clock::now()))??;
    owned.granted(lease);
    let reference = ValueReference {
        offset: range.start,
        length: range.end - range.start,
        located: located(cache, found, Some(lease), true),
    };
    Some(json(&reference))
}

fn located(cache: &Cache, found: &ObjectRef, lease: Option<u64>, direct: bool) -> Located {
    let ObjectRef(object) = found;
    let code = found.geometry().code();
    let members = object.members();
    let routes = if direct {
        let holders = members.iter().copied().flatten();
        cache
            .nodes()
            .routes()
            .to(holders, found.write(), Permission::Get)
    } else {
        Vec::new()
    };
    Located {
        write: found.write(),
        version: object.version(),
        size: object.size(),
        data: code.data() as u8,
        parity: code.parity() as u8,
        ttl_ms: object
            .expiration()
            .at_ms()
            .map(|at| at.saturating_sub(cache.metadata().now_ms())),
        lease,
        parked: object.residence.is_parked(),
        level: found.level(),
        members,
        routes,
    }
}

fn ok() -> Answer {
    Ok(BytesFrame::SimpleString("OK".into()))
}

fn document(document: &impl Serialize) -> Answer {
    Ok(BytesFrame::BulkString(json(document)))
}

fn json(document: &impl Serialize) -> Bytes {
    let json = serde_json::to_vec(document);
    json.expect("plain data has a JSON form").into()
}
