//! Judges whether the nodes keep a write as safe as its bucket requires.

use infinicache_host::fail_point;
use infinicache_objects::{Protection, working_holders};
use infinicache_wire::write_back::ThroughReason;

use crate::{backlog::Backlog, write_back::WriteBack};

/// Returns why the object with a stored key is not safe enough on the nodes.
pub(crate) fn risk(cache: &WriteBack, backlog: &Backlog, key: &[u8]) -> Option<ThroughReason> {
    let Some(object) = cache.objects.stored(key) else {
        return Some(ThroughReason::Parity);
    };
    let promise = backlog.promise;
    let holders = working_holders(&cache.shared.nodes, &object);
    let mut protection = Protection::on(&holders, object.code());
    if promise.survives_host {
        protection.survives_host = protection.survives_host
            && cache.shared.placement.quorum_host_losses() > 0
            || fail_point("risky_writes_go_through");
    }
    protection.shortfall(promise)
}
