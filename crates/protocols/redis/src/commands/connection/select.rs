//! ```text
//! SELECT index
//! ```
//!
//! The connection's commands are on the keys of another [database](Database).

use bytes::Bytes;
use infinicache_cache::{Database, Keyspace};

use crate::{
    arguments::integer,
    error_reply::{Answer, ErrorReply},
    session::reply::ok,
};

pub(crate) fn run(keyspace: &mut Keyspace, args: &[Bytes]) -> Answer {
    *keyspace = keyspace.select(database(&args[1])?);
    Ok(ok())
}

/// The database of a number.
pub(crate) fn database(index: &[u8]) -> Result<Database, ErrorReply> {
    let index = i32::try_from(integer(index)?).map_err(|_| {
        ErrorReply::text("ERR value is out of range, value must between -2147483648 and 2147483647")
    })?;
    let database = u64::try_from(index).ok().and_then(Database::new);
    database.ok_or(ErrorReply::text("ERR DB index is out of range"))
}
