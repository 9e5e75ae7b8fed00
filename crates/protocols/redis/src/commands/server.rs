//! Server commands. The larger ones have their own modules.

pub(crate) mod acl;
pub(crate) mod cluster;
pub(crate) mod command;
pub(crate) mod config;
pub(crate) mod encoding_bounds;
pub(crate) mod runtime_changes;

use bytes::Bytes;
use infinicache_cache::Keyspace;
use redis_protocol::resp2::types::BytesFrame;

use crate::{
    arguments::{integer, word},
    error_reply::{Answer, ErrorReply},
    session::ServerContext,
    stats::{info, info::InfoReport},
};

/// ```text
/// INFO [section ...]
/// ```
///
/// Returns `name:value` lines grouped in sections; see [`info::render`].
///
/// A tenant sees only its own keys.
pub(crate) fn info(state: &ServerContext, keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let sections: Vec<String> = args[1..].iter().map(|arg| word(arg)).collect();
    let mut reading = state.meter.read(state.observer.stats());
    reading.stats = reading.stats.seen_by(&keyspace.namespace().prefix);
    let report = InfoReport {
        reading,
        commands: state.observer.statistics().summaries(),
        errors: state.observer.statistics().errors(),
        blocked_clients: state.hub.pause.waiting(),
        tracking_clients: state.hub.tracked_keys.clients(),
        scripts: state.scripts.usage(),
        run_id: &state.run_id,
        now: state.keyspace.now(),
    };
    let text = info::render(&sections, &report);
    Ok(BytesFrame::BulkString(text.into()))
}

/// ```text
/// ROLE
/// WAIT numreplicas timeout
/// ```
///
/// Reports a master without replicas. A write is acknowledged once the members have it, so `WAIT`
/// returns 0 immediately, regardless of the timeout.
pub(crate) fn role() -> BytesFrame {
    BytesFrame::Array(vec![
        BytesFrame::BulkString("master".into()),
        BytesFrame::Integer(0),
        BytesFrame::Array(Vec::new()),
    ])
}

pub(crate) fn wait(args: &[Bytes]) -> Answer {
    integer(&args[1])?;
    match integer(&args[2]) {
        Ok(0..) => Ok(BytesFrame::Integer(0)),
        Ok(_) => Err(ErrorReply::text("ERR timeout is negative")),
        Err(_) => Err(ErrorReply::text(
            "ERR timeout is not an integer or out of range",
        )),
    }
}

/// ```text
/// TIME
/// LASTSAVE
/// ```
///
/// Returns the clock used for expiry, as Unix seconds and microseconds. Nothing is ever saved, so
/// `LASTSAVE` returns the proxy's start time, as Redis does before its first save.
pub(crate) fn time(keyspace: &Keyspace) -> BytesFrame {
    let now = keyspace.now();
    let parts = [now / 1_000, now % 1_000 * 1_000];
    let part = |part: u64| BytesFrame::BulkString(part.to_string().into());
    BytesFrame::Array(parts.map(part).into())
}

pub(crate) fn last_save(state: &ServerContext) -> BytesFrame {
    let uptime = state.observer.stats().uptime;
    let started = (state.keyspace.now() / 1_000).saturating_sub(uptime.as_secs());
    BytesFrame::Integer(started as i64)
}
