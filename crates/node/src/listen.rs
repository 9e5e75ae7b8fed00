//! An accept loop with a connection limit.

use std::net::SocketAddr;

use infinicache_daemon::files;
use infinicache_host::task;
use infinicache_socket::{Listener, Stream};
use tokio::task::JoinSet;

/// Returns a listener's connection limit: `max`, capped at `1 / fraction` of the process's limit on
/// open files.
pub(crate) fn connection_limit(max: usize, fraction: u64) -> usize {
    let limit = files::limit() / fraction;
    max.min(usize::try_from(limit).unwrap_or(usize::MAX))
}

/// Runs `handle` in a new task for each connection, at most `max` at a time. Dropping the future
/// closes all connections.
pub(crate) async fn accept_each<Handler>(
    listener: Listener,
    max: usize,
    handle: impl Fn(Stream, SocketAddr) -> Handler,
) where
    Handler: Future<Output = ()> + Send + 'static,
{
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        if connections.len() >= max {
            connections.join_next().await;
        }
        let (stream, peer) = infinicache_socket::accept(&listener).await;
        connections.spawn(task::scoped(handle(stream, peer)));
    }
}
