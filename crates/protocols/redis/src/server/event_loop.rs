//! Dedicated threads for connections whose commands are served from the proxy's memory.
//!
//! Sending a small cached value takes less time than waking another thread. Worker threads that
//! share all connections still wake each other every few commands, which takes CPU from clients on
//! the same machine. So a connection that has only read cached values for a while moves to an event
//! loop: a single thread that polls all of its connections. It moves back with the first command
//! that needs anything else, so an event loop never waits for a node or sends a large value.

use std::{
    io,
    num::NonZero,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    thread,
};

use infinicache_connection::{Error, Input, Output};
use infinicache_host::task;
use infinicache_socket::maybe_tls::{MaybeTlsReader, MaybeTlsWriter, migrate_maybe_tls as migrate};
use tokio::runtime::{Builder, Handle};
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::AbortOnDropHandle,
};
use tracing::warn;

use super::streak::Streak;
use crate::{
    dispatch::dispatch_cached,
    session::{Next, RedisSession, reply::Flow},
};

/// The number of cores per event loop. The workers need cores too, and so may local clients.
const CORES_PER_LOOP: usize = 2;

/// A session over a TCP connection.
type TcpSession = RedisSession<MaybeTlsReader, MaybeTlsWriter>;

/// All event loops; their threads end when this is dropped.
pub(super) struct EventLoops {
    event_loops: Vec<Handle>,
    next: AtomicUsize,
    _running: DropGuard,
}

impl EventLoops {
    /// Starts a number of event loops that suits the machine's core count.
    pub(super) fn start() -> Self {
        let cores = task::cores().map_or(0, NonZero::get);
        let ended = CancellationToken::new();
        let start = |_| event_loop(ended.clone());
        let event_loops: io::Result<Vec<_>> =
            (0..cores.div_ceil(CORES_PER_LOOP)).map(start).collect();
        let event_loops = event_loops.unwrap_or_else(|error| {
            warn!(%error, "failed to start event loops; workers will serve all connections");
            Vec::new()
        });
        Self {
            event_loops,
            next: AtomicUsize::new(0),
            _running: ended.drop_guard(),
        }
    }

    /// Moves a session to an event loop, which serves it from memory for as long as possible.
    /// Returns the session on the caller's runtime. After [`Flow::Continue`], the caller runs its
    /// next command.
    ///
    /// # Errors
    ///
    /// Fails if the socket cannot be moved between runtimes, or if the event loop's task fails.
    pub(super) async fn serve(
        &self,
        session: TcpSession,
        draining: &CancellationToken,
    ) -> io::Result<(TcpSession, Result<Flow, Error>)> {
        let turn = self.next.fetch_add(1, Relaxed);
        let Some(event_loop) = self.event_loops.get(turn % self.event_loops.len().max(1)) else {
            return Ok((session, Ok(Flow::Continue)));
        };
        let mut session =
            session.map_socket(|reader, writer| migrate(reader, writer, event_loop))?;
        let draining = draining.clone();
        let serving = async move {
            let flow = serve_cached(&mut session, &draining).await;
            (session, flow)
        };
        // Skip the connection's span: entering it costs time per command, and nothing here logs.
        let serving = AbortOnDropHandle::new(event_loop.spawn(serving));
        let (session, flow) = serving.await.map_err(io::Error::other)?;
        let here = Handle::current();
        let session = session.map_socket(|reader, writer| migrate(reader, writer, &here))?;
        Ok((session, flow))
    }
}

/// Serves commands from memory until one needs anything else, or until the client keeps pipelining,
/// for which the workers have higher throughput.
async fn serve_cached<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    draining: &CancellationToken,
) -> Result<Flow, Error> {
    let mut suits_workers = Streak::default();
    loop {
        if !session.try_send_replies().await? {
            return Ok(Flow::Continue);
        }
        let (command, is_first) = match session.next(draining).await? {
            Next::Command(command, is_first) => (command, is_first),
            Next::Messages => return Ok(Flow::Continue),
            Next::End if draining.is_cancelled() => return Ok(Flow::Away),
            Next::End => return Ok(Flow::Close),
        };
        if !dispatch_cached(session, &command) {
            session.connection.put_back(command);
            return Ok(Flow::Continue);
        }
        #[cfg(test)]
        session.state.event_loop_replies.fetch_add(1, Relaxed);
        let is_alone = is_first && !session.connection.is_ready();
        if suits_workers.record(!is_alone) {
            return Ok(Flow::Continue);
        }
    }
}

/// Starts an event loop thread, which runs until `ended` is canceled.
fn event_loop(ended: CancellationToken) -> io::Result<Handle> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    thread::Builder::new()
        .name("event loop".into())
        .spawn(move || runtime.block_on(ended.cancelled()))?;
    Ok(handle)
}
