//! ```text
//! TIME
//! LASTSAVE
//! ```
//!
//! The time by which keys expire, as seconds since 1970 and microseconds. Nothing is saved: the
//! proxy reports its start as the last save, as Redis does until it has saved.

use infinicache_cache::Keyspace;
use redis_protocol::resp2::types::BytesFrame;

use crate::session::ServerContext;

pub(crate) fn run(keyspace: &Keyspace) -> BytesFrame {
    let now = keyspace.now();
    let parts = [now / 1_000, now % 1_000 * 1_000];
    let part = |part: u64| BytesFrame::BulkString(part.to_string().into());
    BytesFrame::Array(parts.map(part).into())
}

pub(crate) fn last_save(state: &ServerContext) -> BytesFrame {
    let uptime = state.observer.figures().uptime;
    let started = (state.keyspace.now() / 1_000).saturating_sub(uptime.as_secs());
    BytesFrame::Integer(started as i64)
}
