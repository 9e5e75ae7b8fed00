//! Relays a smart client's frames to the nodes, and their replies back.
//!
//! After `IC.LINK`, a client connection carries frames, each addressed to a member. A frame is read
//! only after memory is reserved for its payload, and forwarded only after memory is reserved for
//! its reply. A client that floods the relay or stops reading therefore holds no more than its
//! share, and no longer than the stall timeout. An unresponsive member delays only its own
//! requests.
//!
//! A client may get units, and may put units of open writes on the members that the proxy chose.
//! Only the proxy may send requests that decide which values exist.

use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use infinicache_cache::Cache;
use infinicache_connection::{ConnectionParts, Error, Timeouts};
use infinicache_engine::{Budget, NodeLink, budget::Reservation};
use infinicache_host::{clock, task};
use infinicache_socket::maybe_tls::{MaybeTlsReader, MaybeTlsWriter};
use infinicache_wire::{Decoder, Frame, FrameError, MAX_PAYLOAD, Outbox, Reply, Request};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    sync::{Semaphore, mpsc},
    time,
};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::stats::metrics::Metrics;

/// Maximum payload bytes in flight per client, in both directions combined. Enough for the windows
/// of a few concurrent streams.
const CLIENT_BYTES: usize = 256 * MAX_PAYLOAD;

/// Minimum bytes charged for a request.
const MIN_REQUEST_BYTES: usize = 4 * 1024;

/// Maximum number of replies waiting to be written.
const MAX_QUEUED_REPLIES: usize = 64;

/// How long ago a link may have been used last for a handover to wait for it. A transfer may be about
/// to begin on it, and a client with direct links uses its relay only at first.
const IN_USE: Duration = Duration::from_secs(10);

/// How long a link must carry no request during a handover before it is closed.
const QUIET: Duration = Duration::from_secs(1);

/// The longest that a handover waits for a link. It is half of the time that other clients wait for
/// the next leader by default.
const MAX_LINGER: Duration = Duration::from_secs(5);

/// The relay for connections that have sent `IC.LINK`.
#[derive(Clone)]
pub(crate) struct Relay {
    pub(crate) cache: Cache,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) timeouts: Timeouts,
    /// True if another proxy takes over after a drain.
    pub(crate) has_peers: bool,
}

impl Relay {
    /// Serves a connection until it ends, or until `draining` is cancelled and its transfers are done.
    ///
    /// A front streams values from and to its clients, so it cannot repeat them at the next leader.
    pub(crate) async fn take_over(
        self,
        parts: ConnectionParts<MaybeTlsReader, MaybeTlsWriter>,
        draining: CancellationToken,
    ) {
        let metrics = self.metrics;
        metrics.links.inc();
        let last_request = Mutex::new(clock::now());
        let drained = async {
            draining.cancelled().await;
            if self.has_peers && self.cache.check_open().is_ok() {
                until_quiet(&last_request).await;
            }
        };
        let ended = tokio::select! {
            biased;
            () = drained => None,
            ended = serve(parts, self.cache.clone(), self.timeouts, &last_request) => Some(ended),
        };
        if let Some(Err(error)) = ended {
            debug!(%error, "relayed link ended");
            if let Some(reason) = error.reason() {
                metrics.record_closed(reason);
            }
        }
        metrics.links.dec();
    }
}

/// Waits until a link that is in use has become quiet.
async fn until_quiet(last_request: &Mutex<Instant>) {
    let began = clock::now();
    if began >= *last_request.lock() + IN_USE {
        return;
    }
    loop {
        let quiet_at = began.max(*last_request.lock()) + QUIET;
        let end = quiet_at.min(began + MAX_LINGER);
        if clock::now() >= end {
            return;
        }
        time::sleep_until(end.into()).await;
    }
}

/// Relays frames until the client disconnects, violates the protocol or times out.
///
/// # Errors
///
/// Fails if the connection ends for any reason other than the client closing it.
pub(crate) async fn serve<R, W>(
    parts: ConnectionParts<R, W>,
    cache: Cache,
    timeouts: Timeouts,
    last_request: &Mutex<Instant>,
) -> Result<(), Error>
where
    R: AsyncRead + Unpin + Send,
    W: AsyncWrite + Unpin + Send,
{
    let (answers, queue) = mpsc::channel(MAX_QUEUED_REPLIES);
    let decoder = Decoder::starting_with(parts.ahead);
    tokio::select! {
        biased;
        ended = read(parts.reader, decoder, answers, cache, timeouts, last_request) => ended,
        ended = write(parts.writer, queue, timeouts.stall) => ended,
    }
}

async fn read(
    mut reader: impl AsyncRead + Unpin,
    mut decoder: Decoder,
    answers: mpsc::Sender<Frame>,
    cache: Cache,
    timeouts: Timeouts,
    last_request: &Mutex<Instant>,
) -> Result<(), Error> {
    let slots = Arc::new(Semaphore::new(CLIENT_BYTES));
    let mut memory = None;
    loop {
        while let Some(frame) = decoder.decode().map_err(invalid)? {
            *last_request.lock() = clock::now();
            relay(frame, memory.take(), &slots, &answers, &cache).await?;
        }
        let awaited = decoder
            .pending_header()
            .map_or(0, |header| header.length as usize);
        if awaited > 0 && memory.is_none() {
            memory = Some(reserve(cache.budget(), awaited).await?);
        }
        let is_between = decoder.is_between_frames();
        let limit = if is_between {
            timeouts.idle
        } else {
            // A partial frame holds reserved memory, so the stall timeout applies.
            Some(timeouts.stall)
        };
        match within(limit, reader.read_buf(&mut decoder.buffer())).await {
            Some(received) => {
                if received? == 0 {
                    return Ok(());
                }
            }
            None if !is_between => return Err(Error::Stalled(timeouts.stall)),
            // The client is waiting for a reply, so it is not idle.
            None if slots.available_permits() < CLIENT_BYTES => {}
            None => return Err(Error::Idle(timeouts.idle.unwrap_or_default())),
        }
    }
}

/// Awaits `future` with an optional timeout. Returns `None` if the timeout expires.
async fn within<F: Future>(limit: Option<Duration>, future: F) -> Option<F::Output> {
    match limit {
        Some(limit) => time::timeout(limit, future).await.ok(),
        None => Some(future.await),
    }
}

async fn relay(
    frame: Frame,
    memory: Option<Reservation>,
    slots: &Arc<Semaphore>,
    answers: &mpsc::Sender<Frame>,
    cache: &Cache,
) -> Result<(), Error> {
    let (id, member) = (frame.header.id, frame.header.member);
    let mut request = Request::from_frame(frame).map_err(invalid)?;
    let refusal = match &mut request {
        Request::Put { chunk, bytes, .. } => {
            if let Some(memory) = memory {
                *bytes = memory.hold(std::mem::take(bytes));
            }
            (!cache.admit_unit(*chunk, member)).then_some(Reply::Conflict)
        }
        Request::Get { .. } => None,
        other => {
            debug!(?other, "client sent a forbidden relay request");
            return Err(invalid(FrameError::Unexpected(other.kind())).into());
        }
    };

    let want = request.want();
    cache.record_relayed(request.payload_len() as u64);
    let weight = (request.payload_len() + want).max(MIN_REQUEST_BYTES) as u32;
    let slot = slots
        .clone()
        .acquire_many_owned(weight)
        .await
        .expect("the semaphore is never closed");
    let answer_memory = reserve(cache.budget(), want).await?;
    let link = cache.link(member);
    let (answers, cache) = (answers.clone(), cache.clone());
    task::spawn(async move {
        let reply = match (refusal, link) {
            (Some(refusal), _) => refusal,
            (None, Some(link)) => link.call(request).await,
            (None, None) => Reply::Unreachable,
        };
        let reply = match reply {
            Reply::Done { bytes, checksum } if !bytes.is_empty() => {
                cache.record_relayed(bytes.len() as u64);
                let bytes = answer_memory.hold(bytes);
                Reply::Done { bytes, checksum }
            }
            reply => reply,
        };
        // The client may have disconnected.
        let _ = answers.send(reply.into_frame(id)).await;
        drop(slot);
    });
    Ok(())
}

async fn write(
    mut writer: impl AsyncWrite + Unpin,
    mut queue: mpsc::Receiver<Frame>,
    stall_timeout: Duration,
) -> Result<(), Error> {
    let mut outbox = Outbox::new();
    while let Some(frame) = queue.recv().await {
        outbox.push(frame);
        while let Ok(frame) = queue.try_recv() {
            outbox.push(frame);
        }
        while outbox.frames() > 0 {
            let written = time::timeout(stall_timeout, writer.write_buf(&mut outbox)).await;
            if written.map_err(|_| Error::Stalled(stall_timeout))?? == 0 {
                return Err(io::Error::from(io::ErrorKind::WriteZero).into());
            }
        }
    }
    Ok(())
}

async fn reserve(budget: &Budget, bytes: usize) -> io::Result<Reservation> {
    let reserving = infinicache_engine::read::reserve(budget, bytes).await;
    reserving.map_err(|late| io::Error::new(io::ErrorKind::OutOfMemory, late))
}

fn invalid(error: FrameError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

#[cfg(test)]
mod tests {
    use infinicache_wire::{Header, Kind};
    use tokio::io::{duplex, split};

    use super::*;
    use crate::fixture::{Sizes, TestCache};

    const TIMEOUTS: Timeouts = Timeouts {
        stall: Duration::from_millis(40),
        idle: Some(Duration::from_millis(20)),
    };

    /// Sends the first `sent` bytes of a frame, and returns the result that ends the relay.
    async fn ended_after(sent: usize) -> Result<(), Error> {
        let one = TestCache::start(Sizes::default()).await;
        let payload = vec![7; 100_000];
        let header = Header {
            length: payload.len() as u32,
            ..Header::of(Kind::Put)
        };
        let frame = [&header.encode()[..], &payload].concat();
        let (ours, mut theirs) = duplex(2 * frame.len());
        theirs.write_all(&frame[..sent]).await.unwrap();
        let (reader, writer) = split(ours);
        let ahead = bytes::BytesMut::new();
        let parts = ConnectionParts {
            reader,
            writer,
            ahead,
        };
        let ended = serve(
            parts,
            one.cache.clone(),
            TIMEOUTS,
            &Mutex::new(clock::now()),
        )
        .await;
        assert_eq!(one.cache.budget().used(), 0);
        drop(theirs);
        ended
    }

    #[tokio::test]
    async fn stall_within_frame_closes_link_and_frees_memory() {
        for sent in [1, 40, 1_000, 100_000] {
            let ended = ended_after(sent).await;
            assert!(matches!(ended, Err(Error::Stalled(_))), "{sent}: {ended:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn handover_waits_for_a_link_only_while_it_is_in_use() {
        for (idle, busy, expected) in [(10, 0, 0), (9, 0, 1), (0, 2, 3), (0, 60, 5)] {
            let last_request = Mutex::new(clock::now());
            time::sleep(Duration::from_secs(idle)).await;
            let began = clock::now();
            let transferring = async {
                for _ in 0..2 * busy {
                    time::sleep(QUIET / 2).await;
                    *last_request.lock() = clock::now();
                }
            };
            let waiting = async {
                until_quiet(&last_request).await;
                clock::now() - began
            };
            let (waited, ()) = tokio::join!(waiting, transferring);
            assert_eq!(waited.as_secs(), expected, "{idle} {busy}");
        }
    }

    #[tokio::test]
    async fn link_without_frames_times_out_as_idle() {
        let ended = ended_after(0).await;
        assert!(matches!(ended, Err(Error::Idle(_))), "{ended:?}");
    }
}
