//! Judges whether the nodes keep a write as safe as its bucket requires.

use infinicache_host::fail_point;
use infinicache_wire::write_back::ThroughReason;

use crate::{cache::Cache, metadata::backlog::Backlog};

/// Returns why the object with a stored key is not safe enough on the nodes.
pub(super) fn risk(cache: &Cache, backlog: &Backlog, key: &[u8]) -> Option<ThroughReason> {
    let parity = cache.settings().code.parity().max(1);
    let object = cache.metadata().catalog.peek(key);
    let Some(object) = object.filter(|it| it.chunks_left() >= it.code().data() + parity) else {
        return Some(ThroughReason::Parity);
    };
    let is_at_risk = backlog.options.is_none_or(|it| it.must_survive_host)
        && (cache.holders().host_losses(&object) < Some(1) || cache.quorum_host_losses() == 0)
        && !fail_point("risky_writes_go_through");
    is_at_risk.then_some(ThroughReason::Hosts)
}
