//! ```text
//! INFO [section ...]
//! ```
//!
//! Lines of `name:value` in sections; see [`info::render`].

use bytes::Bytes;
use infinicache_cache::Keyspace;
use redis_protocol::resp2::types::BytesFrame;

use crate::{
    arguments::word,
    error_reply::Answer,
    session::ServerContext,
    stats::{info, info::Told},
};

/// The proxy reports to a tenant only the tenant's own keys.
pub(crate) fn run(state: &ServerContext, keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let sections: Vec<String> = args[1..].iter().map(|arg| word(arg)).collect();
    let mut reading = state.meter.read(state.observer.figures());
    reading.figures = reading.figures.seen_by(&keyspace.keys().prefix);
    let told = Told {
        reading,
        commands: state.observer.statistics().figures(),
        errors: state.observer.statistics().errors(),
        blocked_clients: state.hub.pause.waiting(),
        tracking_clients: state.hub.tracked_keys.clients(),
        scripts: state.scripts.kept(),
        run_id: &state.run_id,
        now: state.keyspace.now(),
    };
    let text = info::render(&sections, &told);
    Ok(BytesFrame::BulkString(text.into()))
}
