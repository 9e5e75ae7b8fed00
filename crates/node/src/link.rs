//! Frames in, frames out, over one connection: to the proxy, or from a peer that exchanges units
//! directly.
//!
//! One task reads, answers and writes: answering never waits, so a second task
//! would only add hops. Replies queue up in an outbox while there is more to
//! read, and go out together in one vectored write once there is not, or once
//! enough have gathered. Reading goes on while a write is stuck, until the
//! outbox is full; then the proxy finds the connection full in its turn.

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use bytes::Buf;
use futures_util::{
    FutureExt, StreamExt,
    stream::{self, BoxStream, once},
};
use infinicache_host::{clock, task};
use infinicache_socket::Stream;
use infinicache_wire::{
    ByeReason, Decoder, Frame, FrameError, Kind, Outbox, Reply, Request, frame::UNANSWERED,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_util::io::{poll_read_buf, poll_write_buf};

use crate::{
    instance::Instance, session_timer::LinkActivity, spill, tokens::Tokens, transfer::Transfers,
};

/// Replies that may wait to be written before reading pauses.
const MAX_FRAMES: usize = 1024;

/// Bytes of replies that may wait, payload included.
const MAX_BYTES: usize = 16 << 20;

/// Replies worth a write of their own even if there is more to read. Eight
/// units take about 0.3 ms to arrive, so no reply waits for longer than that.
const BATCH_FRAMES: usize = 8;

/// Bytes of replies worth a write of their own: a unit, or half of one.
const BATCH_BYTES: usize = 64 << 10;

/// How long the proxy may take nothing of what waits for it.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Answers that may be deferred before reading pauses: so many copies of chunks.
const MAX_DEFERRED: usize = 256;

/// For how many of them an answer counts that waits for the disk: it holds a unit.
const DISK_WEIGHT: usize = 8;

/// How long the last replies and the goodbye may take to be written.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a link is over.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    #[error("the other side closed it")]
    Closed,
    #[error("the connection failed")]
    Io(#[from] io::Error),
    #[error("the other side sent what it may not ask for")]
    Frame(#[from] FrameError),
    #[error("the other side made no progress for {STALL_TIMEOUT:?}")]
    Stalled,
}

/// What the peer of a link may ask for.
#[derive(Debug)]
pub(crate) enum Rights {
    /// Everything; and it may be idle for as long as it likes.
    Proxy,
    /// To put and get units, by order of a proxy of this epoch.
    Peer { epoch: u64 },
    /// To put and get those that there are tokens for.
    Client(Tokens),
}

impl Rights {
    /// Whether the other side may ask for such things at all.
    fn cover(&self, request: &Request) -> bool {
        match request {
            Request::Put { .. } | Request::Get { .. } => true,
            _ => matches!(self, Self::Proxy),
        }
    }

    /// The epoch of the proxy that has the other side ask for this.
    fn epoch(&self, request: &Request) -> u64 {
        match (self, request) {
            (Self::Peer { epoch }, _) => *epoch,
            // Who opened a write has its client put the units.
            (_, Request::Put { chunk, .. }) => chunk.write.epoch,
            _ => 0,
        }
    }

    /// Whether it may ask for this one now.
    fn allow(&self, request: &Request) -> bool {
        match self {
            Self::Client(tokens) => tokens.allow(request),
            _ => true,
        }
    }
}

#[derive(Debug)]
pub(crate) struct Link {
    rights: Rights,
    stream: Stream,
    decoder: Decoder,
    outbox: Outbox,
    /// The weight of the answers that wait for other nodes, or for the disk.
    deferred: usize,
    /// When the other side made progress last.
    progress: Instant,
}

/// What a link hears of besides requests.
enum LinkNotice {
    Bye(ByeReason),
    StallCheck,
    Exit,
}

fn stall_check(after: Duration) -> BoxStream<'static, LinkNotice> {
    once(sleep(after)).map(|()| LinkNotice::StallCheck).boxed()
}

impl Link {
    /// A link over a connection of which `decoder` has read the handshake, and perhaps more.
    pub(crate) fn new(stream: Stream, decoder: Decoder, rights: Rights) -> Self {
        Self {
            rights,
            stream,
            decoder,
            outbox: Outbox::new(),
            deferred: 0,
            progress: clock::now(),
        }
    }

    /// Answers requests until the link is lost, or the node goes.
    ///
    /// # Errors
    ///
    /// When the link is lost. `Ok` only after `exit.now`.
    pub(crate) async fn serve(
        mut self,
        instance: &Arc<Instance>,
        transfers: &Arc<Transfers>,
    ) -> Result<(), LinkError> {
        let exit = &instance.exit;
        let mut attendance = instance.clock.attend();
        // Dropped, and the copies of chunks with them, when the link ends.
        let mut deferred = JoinSet::new();
        let mut said_bye = false;
        // A request does not pay for these: each is polled only when it has been woken.
        let mut notices = stream::select_all([
            once(exit.announced.cancelled())
                .map(|()| LinkNotice::Bye(ByeReason::Terminated))
                .boxed(),
            instance
                .clock
                .ends()
                .map(|()| LinkNotice::Bye(ByeReason::SessionOver))
                .boxed(),
            once(exit.now.cancelled())
                .map(|()| LinkNotice::Exit)
                .boxed(),
            stall_check(STALL_TIMEOUT),
        ]);
        loop {
            let notice = poll_fn(|context| {
                // A busy link never waits, so what comes seldom is looked at first.
                if let Poll::Ready(Some(notice)) = notices.poll_next_unpin(context) {
                    return Poll::Ready(Ok(notice));
                }
                loop {
                    self.answer(instance, transfers, &mut attendance, &mut deferred)?;
                    if !self.outbox.has_remaining() && deferred.is_empty() {
                        attendance.served();
                    }
                    if let Err(error) = ready!(self.poll_step(context, &mut deferred)) {
                        return Poll::Ready(Err(error));
                    }
                }
            });
            match notice.await? {
                LinkNotice::Bye(_) if said_bye => {}
                LinkNotice::Bye(reason) => {
                    said_bye = reason == ByeReason::Terminated;
                    self.progress = clock::now();
                    self.outbox.push(reason.to_frame());
                }
                LinkNotice::StallCheck => notices.push(stall_check(self.until_stalled()?)),
                LinkNotice::Exit => break,
            }
        }
        if !said_bye {
            self.outbox.push(ByeReason::Terminated.to_frame());
        }
        // Nothing is lost by giving up: the proxy notices that the link is gone.
        let _ = timeout(CLOSE_TIMEOUT, self.end()).await;
        Ok(())
    }

    /// Answers what has been read, as far as there is room for replies.
    fn answer(
        &mut self,
        instance: &Arc<Instance>,
        transfers: &Arc<Transfers>,
        attendance: &mut LinkActivity<'_>,
        deferred: &mut JoinSet<(Frame, usize)>,
    ) -> Result<(), FrameError> {
        let mut read_at = None;
        while self.has_room()
            && let Some(frame) = self.decoder.decode()?
        {
            // Once for all that is answered now. An answer is what a proxy relies on.
            let now = *read_at.get_or_insert_with(|| {
                let now = clock::now();
                if matches!(self.rights, Rights::Proxy) {
                    instance.service.acceptor().renew(now);
                }
                now
            });
            if let Rights::Client(tokens) = &mut self.rights
                && frame.header.kind == Kind::Token
            {
                tokens.show(&frame, &instance.identity)?;
                continue;
            }
            let id = frame.header.id;
            let request = Request::from_frame(frame)?;
            if !self.rights.cover(&request) {
                return Err(FrameError::Unexpected(request.kind()));
            }
            // Sessions of nodes that are asked for nothing but signs of life shall end.
            attendance.serving(!matches!(request, Request::Ping { .. }));
            let in_memory = |request| match &self.rights {
                Rights::Proxy => instance.service.answer(now, request),
                rights => {
                    let epoch = rights.epoch(&request);
                    instance.service.answer_late(now, request, epoch)
                }
            };
            let (reply, weight) = match (request, &instance.disk) {
                (request, _) if !self.rights.allow(&request) => {
                    self.outbox.push(Reply::Unreachable.into_frame(id));
                    continue;
                }
                (
                    Request::Copy {
                        chunk,
                        units,
                        target,
                    },
                    _,
                ) => (transfers.clone().copy(chunk, units, target).boxed(), 1),
                (request, Some(disk)) if spill::needs_disk(&request) => (
                    spill::answer(instance.clone(), disk.clone(), request, in_memory),
                    DISK_WEIGHT,
                ),
                (request, _) => {
                    let is_piggybacked =
                        id == UNANSWERED && matches!(request.kind(), Kind::Delete | Kind::Free);
                    let reply = in_memory(request);
                    if !is_piggybacked {
                        self.outbox.push(reply.into_frame(id));
                    }
                    continue;
                }
            };
            self.deferred += weight;
            deferred.spawn(task::scoped(
                reply.map(move |it| (it.into_frame(id), weight)),
            ));
        }
        Ok(())
    }

    /// For how much longer the other side may make no progress.
    fn until_stalled(&self) -> Result<Duration, LinkError> {
        if matches!(self.rights, Rights::Proxy) && !self.outbox.has_remaining() {
            return Ok(STALL_TIMEOUT);
        }
        let left = STALL_TIMEOUT.checked_sub(clock::now() - self.progress);
        left.filter(|it| !it.is_zero()).ok_or(LinkError::Stalled)
    }

    /// Takes a deferred answer, reads or writes once, whichever is due.
    fn poll_step(
        &mut self,
        context: &mut Context<'_>,
        deferred: &mut JoinSet<(Frame, usize)>,
    ) -> Poll<Result<(), LinkError>> {
        while !deferred.is_empty()
            && let Poll::Ready(joined) = deferred.poll_join_next(context)
        {
            if let Some(Ok((reply, weight))) = joined {
                self.deferred -= weight;
                self.took_in();
                self.outbox.push(reply);
                return Poll::Ready(Ok(()));
            }
        }
        let enough = self.outbox.frames() >= BATCH_FRAMES || self.outbox.remaining() >= BATCH_BYTES;
        if enough && let Poll::Ready(written) = self.poll_write(context) {
            return Poll::Ready(written);
        }
        if self.has_room() {
            let buffer = &mut self.decoder.buffer();
            if let Poll::Ready(read) = poll_read_buf(Pin::new(&mut self.stream), context, buffer)? {
                self.took_in();
                return Poll::Ready(if read > 0 {
                    Ok(())
                } else {
                    Err(LinkError::Closed)
                });
            }
        }
        if !enough && self.outbox.has_remaining() {
            return self.poll_write(context);
        }
        Poll::Pending
    }

    /// That is progress unless replies wait: they have not moved by it.
    fn took_in(&mut self) {
        if !self.outbox.has_remaining() {
            self.progress = clock::now();
        }
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<Result<(), LinkError>> {
        let stream = Pin::new(&mut self.stream);
        ready!(poll_write_buf(stream, context, &mut self.outbox))?;
        self.progress = clock::now();
        Poll::Ready(Ok(()))
    }

    fn has_room(&self) -> bool {
        self.outbox.frames() < MAX_FRAMES
            && self.outbox.remaining() < MAX_BYTES
            && self.deferred < MAX_DEFERRED
    }

    /// Writes what waits and closes, so that the proxy reads it to the last byte.
    async fn end(&mut self) -> io::Result<()> {
        self.stream.write_all_buf(&mut self.outbox).await?;
        self.stream.shutdown().await?;
        // Closing over unread requests would reset the connection, and what
        // the proxy has not read yet would be lost with it.
        let mut ignored = Vec::with_capacity(64 << 10);
        while self.stream.read_buf(&mut ignored).await? > 0 {
            ignored.clear();
        }
        Ok(())
    }
}
