//! The future that drives a connection: it writes frames, reads replies and enforces deadlines.

use std::{
    convert::Infallible,
    future::poll_fn,
    io,
    io::IoSlice,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use bytes::Buf;
use futures_util::{FutureExt, future::BoxFuture};
use infinicache_host::{clock, shared_task::SharedTask, task};
use infinicache_wire::{Decoder, Frame, FrameError, Kind, Outbox, Reply};
use parking_lot::{Mutex, MutexGuard};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    task::yield_now,
    time::sleep_until,
};
use tokio_util::{io::poll_read_buf, sync::CancellationToken};
use tracing::debug;

use super::{
    in_place::InPlace,
    slots::{BATCH, Slots},
};

/// The number of reads after which the driver yields to other tasks.
const READS_PER_POLL: usize = 32;

/// State shared by the driver and the callers.
#[derive(Debug)]
pub(super) struct Shared {
    slots: Mutex<Slots>,
    pub(super) closed: CancellationToken,
    /// True if an error has ended the connection. It is set before `closed`.
    pub(super) has_failed: AtomicBool,
    started: Instant,
    /// The time of the last read, in microseconds since `started`.
    last_read_micros: AtomicU64,
}

impl Shared {
    pub(super) fn new() -> Self {
        Self {
            slots: Mutex::default(),
            closed: CancellationToken::new(),
            has_failed: AtomicBool::new(false),
            started: clock::now(),
            last_read_micros: AtomicU64::new(0),
        }
    }

    pub(super) fn slots(&self) -> MutexGuard<'_, Slots> {
        self.slots.lock()
    }

    pub(super) fn last_read(&self) -> Instant {
        self.started + Duration::from_micros(self.last_read_micros.load(Relaxed))
    }

    pub(super) fn close(&self) {
        self.closed.cancel();
        self.slots().close();
    }
}

/// The driver of a connection. Dropping it closes the connection.
pub(super) struct Driver {
    pub(super) shared: Arc<Shared>,
    pub(super) reader: Pin<Box<dyn AsyncRead + Send>>,
    pub(super) decoder: Decoder,
    /// The reply that is being read instead of the decoder's next frame.
    pub(super) in_place: Option<InPlace>,
    pub(super) unsolicited: Box<dyn FnMut(Frame) + Send>,
}

impl Driver {
    pub(super) fn start(
        self,
        writer: Pin<Box<dyn AsyncWrite + Send>>,
        quiet_links: Option<SharedTask>,
    ) {
        let shared = self.shared.clone();
        let mut running = self.run(writer).boxed();
        let Some(quiet_links) = quiet_links else {
            return drop(task::spawn(running));
        };
        task::spawn(async move {
            while let Some(Some(busy)) = quiet_links
                .run(until_busy_is(true, shared.clone(), running))
                .await
                && let Some(quiet) = until_busy_is(false, shared.clone(), busy).await
            {
                running = quiet;
            }
        });
    }

    async fn run(mut self, writer: Pin<Box<dyn AsyncWrite + Send>>) {
        let shared = self.shared.clone();
        let mut writing = pin!(write(&shared, writer));
        let mut timer = pin!(sleep_until(shared.started.into()));
        let ended = poll_fn(|context| {
            loop {
                let alarm = {
                    let mut slots = shared.slots();
                    if slots.is_closed {
                        return Poll::Ready(Ok(()));
                    }
                    slots.driver = Some(context.waker().clone());
                    slots.alarm
                };
                // Read first: replies that have arrived count even after a write error or deadline.
                match (writing.as_mut().poll(context), self.poll_read(context)) {
                    // A socket reports a reset only once. If the write got it, the read sees an ordinary end.
                    (Poll::Ready(Err(error)), _) => return Poll::Ready(Err(error)),
                    (_, Poll::Ready(ended)) => return Poll::Ready(ended),
                    _ => {}
                }
                let Some(alarm) = alarm else {
                    return Poll::Pending;
                };
                if timer.deadline() != alarm.into() {
                    timer.as_mut().reset(alarm.into());
                }
                ready!(timer.as_mut().poll(context));
                shared.slots().tick(clock::now());
            }
        })
        .await;
        shared.has_failed.store(ended.is_err(), Relaxed);
        debug!(?ended, "link closed");
    }

    /// Reads and dispatches frames. Returns `Ready` when the peer closes the connection.
    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        for _ in 0..READS_PER_POLL {
            self.dispatch()
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
            let reader = self.reader.as_mut();
            let polled = match &mut self.in_place {
                Some(reply) => reply.poll_read(reader, context),
                None => poll_read_buf(reader, context, &mut self.decoder.buffer()),
            };
            if ready!(polled)? == 0 {
                return Poll::Ready(Ok(()));
            }
            let micros = (clock::now() - self.shared.started).as_micros() as u64;
            self.shared.last_read_micros.store(micros, Relaxed);
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Delivers the frames that are complete, and chooses the buffer for the next read.
    fn dispatch(&mut self) -> Result<(), FrameError> {
        if let Some(complete) = self.in_place.take_if(|reply| reply.is_complete()) {
            let (id, reply) = complete.finish();
            self.shared.slots().on_reply(id, reply);
        } else if self.in_place.is_some() {
            return Ok(());
        }
        while let Some(frame) = self.decoder.decode()? {
            if frame.header.kind == Kind::Reply {
                let (id, reply) = (frame.header.id, Reply::from_frame(frame)?);
                self.shared.slots().on_reply(id, reply);
            } else {
                (self.unsolicited)(frame);
            }
        }
        if self.decoder.is_between_frames() {
            let expected = self.shared.slots().expected();
            self.decoder.expect(expected);
        } else if let Some(header) = self.decoder.pending_header()
            && header.kind == Kind::Reply
        {
            let destination = self.shared.slots().take_destination(header.id);
            self.in_place = destination.and_then(|it| it.begin(&mut self.decoder));
        }
        Ok(())
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.shared.close();
    }
}

/// Polls a driver until its link's busy state equals `is_busy`. Returns `None` if it exits first.
async fn until_busy_is(
    is_busy: bool,
    shared: Arc<Shared>,
    mut running: BoxFuture<'static, ()>,
) -> Option<BoxFuture<'static, ()>> {
    let is_running = poll_fn(|context| match running.poll_unpin(context) {
        Poll::Pending if shared.slots().overlap.is_busy == is_busy => Poll::Ready(true),
        polled => polled.map(|()| false),
    });
    is_running.await.then_some(running)
}

/// Writes queued frames when they are due. The slots wake the driver when that happens.
async fn write(shared: &Shared, mut writer: impl AsyncWrite + Unpin) -> io::Result<Infallible> {
    let mut outbox = Outbox::new();
    loop {
        let has_in_flight = poll_fn(|_| match shared.slots() {
            slots if slots.is_due => Poll::Ready(slots.has_in_flight()),
            _ => Poll::Pending,
        });
        // As in Nagle's algorithm, an idle link writes immediately. Otherwise yield first, so that
        // all runnable callers can add their frames to the batch.
        if has_in_flight.await {
            yield_now().await;
        }
        shared.slots().fill(&mut outbox);
        while outbox.has_remaining() {
            let mut slices = [IoSlice::new(&[]); 2 * BATCH];
            let count = outbox.chunks_vectored(&mut slices);
            match writer.write_vectored(&slices[..count]).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => outbox.advance(written),
            }
        }
        writer.flush().await?;
        shared.slots().on_written();
    }
}
