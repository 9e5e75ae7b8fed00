//! ```text
//! RENAME key newkey
//! RENAMENX key newkey
//! COPY source destination [DB database] [REPLACE]
//! MOVE key database
//! ```
//!
//! Members store the key with each chunk, so the value is rewritten under the new key, with the
//! same expiry and attributes. They copy the bytes locally. The proxy reads and resends the value only if it is
//! small or the members cannot copy it.

use bytes::Bytes;
use infinicache_cache::{Database, Keyspace, ObjectRef};
use infinicache_engine::{Expiry, WriteOptions};
use redis_protocol::resp2::types::BytesFrame;
use tracing::debug;

use crate::{
    arguments,
    arguments::{key, word},
    error_reply::{Answer, ErrorReply},
    session::reply::ok,
    table::spec::Overwrite,
    value::{splice, splice::Segment},
};

pub(crate) async fn rename(keyspace: &Keyspace, overwrite: Overwrite, args: &[Bytes]) -> Answer {
    let (from, to) = (key(&args[1])?, key(&args[2])?);
    let keyspace = keyspace.hold(&args[1..3]).await;
    let Some(value) = keyspace.find(from).await? else {
        return Err(ErrorReply::text("ERR no such key"));
    };
    let is_free = overwrite == Overwrite::Always || keyspace.find(to).await?.is_none();
    if from != to && is_free {
        keyspace.admit(from).await?;
        write(&keyspace, from, value, &keyspace, to).await?;
        delete_source(&keyspace, from).await?;
    }
    Ok(match overwrite {
        Overwrite::Always => ok(),
        Overwrite::Never => BytesFrame::Integer(i64::from(is_free)),
    })
}

pub(crate) async fn copy(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let options = parse(keyspace.database(), &args[3..])?;
    let (from, to) = (key(&args[1])?, key(&args[2])?);
    let here = lock_both(keyspace, from, options.database, to).await?;
    let there = here.select(options.database);
    let is_copied = copy_to(&here, from, &there, to, options.replaces).await?;
    Ok(BytesFrame::Integer(i64::from(is_copied)))
}

pub(crate) async fn move_to(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let (key, database) = (key(&args[1])?, arguments::database(&args[2])?);
    let here = lock_both(keyspace, key, database, key).await?;
    here.admit(key).await?;
    let is_copied = copy_to(&here, key, &here.select(database), key, false).await?;
    if is_copied {
        delete_source(&here, key).await?;
    }
    Ok(BytesFrame::Integer(i64::from(is_copied)))
}

/// Deletes the key whose value has been copied. Its own error may say that nothing has changed, which is no longer true.
async fn delete_source(keyspace: &Keyspace, key: &[u8]) -> Result<(), ErrorReply> {
    keyspace.delete(key).await.map(drop).map_err(|error| {
        debug!(%error, "cannot delete the source of a moved value");
        ErrorReply::text("TRYAGAIN the destination was written, but the source may remain: the outcome is unknown")
    })
}

/// Locks `from` in the selected database and `to` in `database`. Fails if they are the same key.
async fn lock_both(
    keyspace: &Keyspace,
    from: &Bytes,
    database: Database,
    to: &Bytes,
) -> Result<Keyspace, ErrorReply> {
    if (keyspace.database(), from) == (database, to) {
        return Err(ErrorReply::text(
            "ERR source and destination objects are the same",
        ));
    }
    let keys = [(keyspace.database(), from.clone()), (database, to.clone())];
    Ok(keyspace.lock_all(&keys).await)
}

/// Copies `from` to `to`. Returns false if `from` is missing, or `to` exists without `replaces`.
async fn copy_to(
    here: &Keyspace,
    from: &Bytes,
    there: &Keyspace,
    to: &Bytes,
    replaces: bool,
) -> Result<bool, ErrorReply> {
    let Some(value) = here.find(from).await? else {
        return Ok(false);
    };
    if !replaces && there.find(to).await?.is_some() {
        return Ok(false);
    }
    write(here, from, value, there, to).await?;
    Ok(true)
}

/// Returns the destination database and key of `COPY` or `MOVE`, or `None` for invalid arguments.
pub(crate) fn destination(here: Database, args: &[Bytes]) -> Option<(Database, Bytes)> {
    let is_copy = args[0].eq_ignore_ascii_case(b"copy");
    let there = if is_copy {
        parse(here, &args[3..]).ok()?.database
    } else {
        arguments::database(&args[2]).ok()?
    };
    let key = if is_copy { &args[2] } else { &args[1] };
    Some((there, key.clone()))
}

struct CopyOptions {
    database: Database,
    replaces: bool,
}

fn parse(database: Database, mut args: &[Bytes]) -> Result<CopyOptions, ErrorReply> {
    let mut options = CopyOptions {
        database,
        replaces: false,
    };
    while let [option, rest @ ..] = args {
        args = match (word(option).as_str(), rest) {
            ("REPLACE", _) => {
                options.replaces = true;
                rest
            }
            ("DB", [database, rest @ ..]) => {
                options.database = arguments::database(database)?;
                rest
            }
            _ => return Err(ErrorReply::SYNTAX),
        };
    }
    Ok(options)
}

/// Stores `value` under `to`, with its attributes and the expiry of `from`.
async fn write(
    here: &Keyspace,
    from: &Bytes,
    value: ObjectRef,
    there: &Keyspace,
    to: &Bytes,
) -> Result<(), ErrorReply> {
    // If the source has expired since the lookup, the copy expires immediately too.
    let info = here.stat(from).await?;
    let expires_at = info.map_or(Some(here.now()), |info| info.expires_at);
    let options = WriteOptions {
        expiry: expires_at.map_or(Expiry::Never, Expiry::At),
        ..WriteOptions::default()
    };
    let there = &there.with_attributes_of(&value);
    if let Some(upload) = there.duplicate(&value, to).await? {
        there.commit(upload, &options).await?;
        return Ok(());
    }
    let parts = vec![Segment::Of(0..value.size())];
    splice::store(there, to, Some(value), parts, options).await?;
    Ok(())
}
