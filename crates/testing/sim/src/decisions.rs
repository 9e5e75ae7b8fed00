//! The requests with which a scenario lists and gives up unflushed writes.

use infinicache_remote::LeaderClient;
use infinicache_wire::{
    give_up::{GiveUp, Plan, QueuedWrite},
    write_back::{BacklogReply, BacklogRequest},
};

/// Lists the first page of the backlog of `bucket`, which no scenario exceeds.
pub(crate) async fn queued_writes(
    leader: &LeaderClient,
    bucket: &str,
) -> Result<Vec<QueuedWrite>, String> {
    match leader
        .backlog(&format!("{bucket}/").into(), BacklogRequest::List(0))
        .await
    {
        Ok(BacklogReply::Writes(writes)) => Ok(writes),
        other => Err(format!("cannot list the backlog: {other:?}")),
    }
}

/// Previews giving up `name` and the later writes with `prefixes`, and returns the request for it.
pub(crate) fn give_up(
    writes: &[QueuedWrite],
    name: &str,
    prefixes: Vec<String>,
) -> Option<BacklogRequest> {
    let token = Plan::new(writes, name, &prefixes)?.token();
    Some(BacklogRequest::GiveUp(Box::new(GiveUp {
        name: name.into(),
        prefixes,
        token,
    })))
}
