//! Judges whether the nodes keep a write as safe as its bucket requires.

use infinicache_host::fail_point;
use infinicache_wire::write_back::ThroughReason;

use crate::{
    cache::Cache,
    hosts::protection::{Protection, working_holders},
    metadata::backlog::Backlog,
};

/// Returns why the object with a stored key is not safe enough on the nodes.
pub(super) fn risk(cache: &Cache, backlog: &Backlog, key: &[u8]) -> Option<ThroughReason> {
    let Some(object) = cache.metadata().catalog.peek(key) else {
        return Some(ThroughReason::Parity);
    };
    let promise = Protection::promised_by(backlog, cache.settings().code);
    let holders = working_holders(cache.nodes(), &object);
    let mut protection = Protection::on(&holders, object.code());
    if promise.survives_host {
        protection.survives_host = protection.survives_host && cache.quorum_host_losses() > 0
            || fail_point("risky_writes_go_through");
    }
    protection.shortfall(promise)
}
