//! Runs the `IC.*` commands of smart clients. [`infinicache_wire::control`] defines their syntax
//! and replies.

use bytes::Bytes;
use infinicache_cache::{ConnectionResources, Keyspace, Location, WriteTarget};
use infinicache_wire::control::{
    AnonymousAccess, Capabilities, ControlCommand, Located, PoolStatus,
};
use redis_protocol::resp2::types::BytesFrame;
use serde::Serialize;

use crate::error_reply::Answer;

/// The reply to `IC.LOCATE`, plus the older `expires_at` field that `ttl_ms` replaced.
#[derive(Serialize)]
struct LocatedWithExpiry {
    #[serde(flatten)]
    located: Located,
    /// The expire time in Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<u64>,
}

/// Returns the reply to `IC.NODES`.
pub(super) fn status(keyspace: &Keyspace, access: AnonymousAccess) -> BytesFrame {
    #[derive(Serialize)]
    struct Status {
        #[serde(flatten)]
        pool: PoolStatus,
        #[serde(flatten)]
        access: AnonymousAccess,
        #[serde(flatten)]
        capabilities: Capabilities,
    }

    let pool = keyspace.pool_status();
    BytesFrame::BulkString(json(&Status {
        pool,
        access,
        capabilities: Capabilities::all(),
    }))
}

/// Runs `command` for a connection that owns the writes and leases in `owned`.
pub(crate) async fn run(
    keyspace: &Keyspace,
    owned: &mut ConnectionResources,
    command: ControlCommand,
) -> Answer {
    match command {
        ControlCommand::Nodes => document(&keyspace.pool_status()),
        ControlCommand::Open {
            key,
            size,
            proposal,
            direct,
            blind,
            part_of,
        } => {
            let target = WriteTarget {
                key: &key,
                blind,
                part_of: part_of.as_deref(),
            };
            let opening = keyspace.open_write(owned, target, size, &proposal, direct);
            document(&opening.await?)
        }
        ControlCommand::Reserve { write, bytes } => {
            let reserved = keyspace.reserve(write, bytes).await?;
            Ok(BytesFrame::Integer(reserved.try_into().unwrap_or(i64::MAX)))
        }
        ControlCommand::Replace {
            write,
            index,
            direct,
        } => document(&keyspace.replace_member(write, index, direct).await?),
        ControlCommand::Commit {
            write,
            size,
            write_options,
            attributes,
            tickets,
        } => {
            let committing = keyspace.commit_with_tickets(
                owned,
                write,
                size,
                &write_options,
                attributes.as_ref(),
                tickets,
            );
            document(&committing.await?)
        }
        ControlCommand::Ticket { .. } => Ok(BytesFrame::Null),
        ControlCommand::Compose {
            key,
            composition,
            options,
            attributes,
        } => {
            let composing = keyspace.compose(&key, &composition, &options, attributes.as_ref());
            document(&Box::pin(composing).await?)
        }
        ControlCommand::Delete { key, version } => {
            let is_deleted = keyspace.delete_version(&key, version).await?;
            Ok(BytesFrame::Integer(is_deleted.into()))
        }
        ControlCommand::Abort { write } => {
            keyspace.abort_write(write);
            ok()
        }
        ControlCommand::Locate {
            key,
            direct,
            peek: true,
            holder: Some(holder),
            ..
        } => location(keyspace.lease_ahead(&key, direct, holder).await?),
        ControlCommand::Locate {
            key, peek: true, ..
        } => location(keyspace.peek_location(&key).await?),
        ControlCommand::Locate {
            key,
            direct,
            wanted,
            holder,
            ..
        } => location(keyspace.locate(owned, &key, direct, wanted, holder).await?),
        ControlCommand::Lease(renewal) => document(&keyspace.renew_key_leases(&renewal).await),
        ControlCommand::Transfer(request) => {
            document(&Box::pin(keyspace.serve_worker(*request)).await?)
        }
        ControlCommand::Warm { key, ranges } => {
            document(&Box::pin(keyspace.warm_ranges(&key, &ranges)).await?)
        }
        ControlCommand::Page { key, request } => {
            document(&keyspace.find_page(owned, &key, &request, false)?)
        }
        ControlCommand::Fetch { key, request } => {
            document(&keyspace.fetch_page(owned, &key, &request).await?)
        }
        ControlCommand::Revalidate { key } => {
            keyspace.revalidate(&key).await?;
            ok()
        }
        ControlCommand::Backlog { key, request } => {
            document(&Box::pin(keyspace.backlog(&key, request)).await?)
        }
        ControlCommand::List { prefix } => document(&keyspace.list_origin(&prefix).await?),
        ControlCommand::Keys { request, cached } => {
            let page = if cached {
                keyspace.list_catalog(&request).await
            } else {
                keyspace.list_keys(&request).await?
            };
            Ok(BytesFrame::BulkString(page.encode()))
        }
        ControlCommand::Release { lease } => {
            keyspace.release_lease(lease);
            ok()
        }
        ControlCommand::ReleaseWrite { write } => {
            owned.release_one_of(write);
            ok()
        }
        ControlCommand::Cached(..) | ControlCommand::Evict(..) => {
            unreachable!("the caller runs the commands that depend on the user")
        }
        // The caller has selected the database, or hands the connection to the relay.
        ControlCommand::Select(_) | ControlCommand::Link => ok(),
    }
}

fn location(found: Option<Location>) -> Answer {
    let Some(Location {
        located,
        expires_at,
    }) = found
    else {
        return Ok(BytesFrame::Null);
    };
    document(&LocatedWithExpiry {
        located,
        expires_at,
    })
}

fn ok() -> Answer {
    Ok(BytesFrame::SimpleString("OK".into()))
}

fn document(document: &impl Serialize) -> Answer {
    Ok(BytesFrame::BulkString(json(document)))
}

/// Serializes `document` as JSON.
pub(crate) fn json(document: &impl Serialize) -> Bytes {
    let mut json = Vec::with_capacity(512);
    serde_json::to_writer(&mut json, document).expect("plain data serializes to JSON");
    json.into()
}
