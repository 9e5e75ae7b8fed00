//! Serves requests on one connection, from the proxy or from a direct peer.
//!
//! A single task reads, executes and writes. Executing a request never blocks, so a second task
//! would only add latency. Replies collect in an outbox and are sent in one vectored write when
//! there is nothing more to read or the batch is large enough. While a write is blocked, reading
//! continues until the outbox is full, which then applies backpressure to the peer.

use std::{
    future::poll_fn,
    io, mem,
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
use infinicache_socket::link::LinkStream;
use infinicache_wire::{
    ByeReason, Decoder, Frame, FrameError, Kind, LinkEncryption, MAX_PAYLOAD, Outbox, Reply,
    Request, batch, frame::NO_REPLY_ID,
};
use infinicache_zero_copy::spare;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_util::io::poll_read_buf;

use crate::{
    client_slots::ClientSlot, disk, instance::Instance, intake::Intake, send_queue::SendQueue,
    session_timer::LinkActivity, spill, tokens::Tokens, transfer::Transfers,
};

/// Maximum number of queued replies before reading pauses.
const MAX_FRAMES: usize = 1024;

/// Maximum bytes of queued replies, including payloads.
const MAX_BYTES: usize = 16 << 20;

/// Number of queued replies that triggers a write even if there is more to read. Small writes that
/// arrive together are thus acknowledged together.
const BATCH_FRAMES: usize = 256;

/// Bytes of requests after which their replies are written even if there is more to read. Eight
/// full units arrive in about 0.3 ms, which bounds how long a reply waits.
const BATCH_INPUT: usize = 8 * MAX_PAYLOAD;

/// Bytes of queued replies that trigger a write, so that large units are sent immediately.
const BATCH_BYTES: usize = 64 << 10;

/// How long the peer may make no progress before the link is closed.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a client may be idle while its slot is needed. Clients take a link that closes within a
/// second for a failure.
const CROWDED_IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum total weight of deferred replies before reading pauses. A chunk copy weighs 1.
const MAX_DEFERRED: usize = 256;

/// Weight of a reply that waits for the disk. It is higher because the reply holds a unit.
const DISK_WEIGHT: usize = 8;

/// Timeout for writing the last replies and the `Bye`.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason why a link was lost.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    #[error("connection closed by peer")]
    Closed,
    #[error("connection failed")]
    Io(#[from] io::Error),
    #[error("peer sent an invalid or unauthorized request")]
    Frame(#[from] FrameError),
    #[error("peer made no progress for {STALL_TIMEOUT:?}")]
    Stalled,
    #[error("the link was idle, and other clients need its slot")]
    Idle,
    #[error("the pool now requires encrypted links")]
    Unencrypted,
}

/// The permissions of a link's peer.
#[derive(Debug)]
pub(crate) enum Rights {
    /// May send any request, and may stay idle indefinitely.
    Proxy,
    /// Another node, which may put and get units on behalf of the leader with this epoch.
    Peer { epoch: u64 },
    /// A client, which may put and get the units that it has tokens for.
    Client(Tokens, ClientSlot),
}

impl Rights {
    /// Returns whether the peer may send this kind of request at all.
    fn allows_kind(&self, request: &Request) -> bool {
        match request {
            Request::Put { .. } | Request::Get { .. } => true,
            _ => matches!(self, Self::Proxy),
        }
    }

    /// Returns the epoch of the leader on whose behalf the peer sends `request`.
    fn epoch(&self, request: &Request) -> u64 {
        match (self, request) {
            (Self::Peer { epoch }, _) => *epoch,
            // A client writes on behalf of the leader that opened the write.
            (_, Request::Put { chunk, .. }) => chunk.write.epoch,
            _ => 0,
        }
    }

    /// Returns whether the peer may send this particular request now.
    fn allows(&self, request: &Request) -> bool {
        match self {
            Self::Client(tokens, _) => tokens.allows(request),
            _ => true,
        }
    }
}

#[derive(Debug)]
pub(crate) struct Link {
    rights: Rights,
    stream: LinkStream,
    decoder: Decoder,
    outbox: Outbox,
    send_queue: SendQueue,
    /// `None` for the proxy's link.
    intake: Option<Intake>,
    /// Total weight of the replies that are waiting for other nodes or for the disk.
    deferred: usize,
    /// Bytes read since the last write.
    input: usize,
    /// When the peer last made progress.
    progress: Instant,
}

/// An event, other than a request, that a link must handle.
enum LinkNotice {
    Bye(ByeReason),
    StallCheck,
    EncryptionRequired,
    Exit,
}

fn stall_check(after: Duration) -> BoxStream<'static, LinkNotice> {
    once(sleep(after)).map(|()| LinkNotice::StallCheck).boxed()
}

impl Link {
    /// Creates a link. `decoder` has consumed the handshake and may hold further bytes.
    pub(crate) fn new(stream: LinkStream, decoder: Decoder, rights: Rights) -> Self {
        Self {
            rights,
            stream,
            decoder: decoder.allocate_with(spare::allocate),
            outbox: Outbox::new(),
            send_queue: SendQueue::unlimited(),
            intake: None,
            deferred: 0,
            input: 0,
            progress: clock::now(),
        }
    }

    /// Makes the link share the memory of the node's direct links.
    pub(crate) fn within(self, instance: &Instance) -> Self {
        Self {
            send_queue: SendQueue::within(&instance.link_memory, &self.stream.writer),
            intake: Some(Intake::new(instance)),
            ..self
        }
    }

    /// Serves requests until the link is lost or the node exits.
    ///
    /// # Errors
    ///
    /// Fails if the link is lost. Returns `Ok` only after `exit.now` is cancelled.
    pub(crate) async fn serve(
        &mut self,
        instance: &Arc<Instance>,
        transfers: &Arc<Transfers>,
    ) -> Result<(), LinkError> {
        if instance.service.disk.is_some() {
            self.decoder = mem::take(&mut self.decoder).allocate_with(disk::allocate_aligned);
        }
        let exit = &instance.exit;
        let mut activity = instance.session_timer.track_link();
        // Dropping this when the link closes cancels the chunk copies.
        let mut deferred = JoinSet::new();
        let mut said_bye = false;
        // `select_all` polls only the streams that were woken, so these cost a request nothing.
        let mut notices = stream::select_all([
            once(exit.announced.cancelled())
                .map(|()| LinkNotice::Bye(ByeReason::Terminated))
                .boxed(),
            instance
                .session_timer
                .ends()
                .map(|()| LinkNotice::Bye(ByeReason::SessionOver))
                .boxed(),
            once(exit.now.cancelled())
                .map(|()| LinkNotice::Exit)
                .boxed(),
            stall_check(self.until_stalled()?),
        ]);
        if self.stream.binding.is_none() {
            let mut mode = instance.encrypt_links.subscribe();
            let required = async move { mode.wait_for(LinkEncryption::is_required).await };
            notices.push(
                once(required)
                    .map(|_| LinkNotice::EncryptionRequired)
                    .boxed(),
            );
        }
        loop {
            let notice = poll_fn(|context| {
                // A busy link never yields, so check the rare events first.
                if let Poll::Ready(Some(notice)) = notices.poll_next_unpin(context) {
                    return Poll::Ready(Ok(notice));
                }
                loop {
                    self.handle_requests(instance, transfers, &mut activity, &mut deferred)?;
                    if !self.outbox.has_remaining() && deferred.is_empty() {
                        activity.served();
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
                LinkNotice::StallCheck => {
                    if let Some(intake) = &mut self.intake {
                        intake.expire_writer();
                    }
                    if self.send_queue.take_progress() {
                        self.progress = clock::now();
                    }
                    notices.push(stall_check(self.until_stalled()?));
                }
                LinkNotice::EncryptionRequired => return Err(LinkError::Unencrypted),
                LinkNotice::Exit => break,
            }
        }
        if !said_bye {
            self.outbox.push(ByeReason::Terminated.to_frame());
        }
        // A timeout is harmless: the proxy notices that the link has closed.
        let _ = timeout(CLOSE_TIMEOUT, self.close()).await;
        Ok(())
    }

    /// Executes the buffered requests while there is capacity for their replies.
    fn handle_requests(
        &mut self,
        instance: &Arc<Instance>,
        transfers: &Arc<Transfers>,
        activity: &mut LinkActivity<'_>,
        deferred: &mut JoinSet<(Frame, usize)>,
    ) -> Result<(), FrameError> {
        let mut read_at = None;
        while self.has_capacity()
            && let Some(frame) = self.decoder.decode()?
        {
            if let Some(intake) = &mut self.intake {
                intake.end_frame();
            }
            // Once per batch. The proxy counts any reply as a lease renewal, so renew before
            // replying.
            let now = *read_at.get_or_insert_with(|| {
                let now = clock::now();
                if matches!(self.rights, Rights::Proxy) {
                    instance.service.acceptor().renew(now);
                }
                now
            });
            if let Rights::Client(tokens, _) = &mut self.rights
                && frame.header.kind == Kind::Token
            {
                tokens.add(&frame, &instance.identity)?;
                continue;
            }
            if frame.header.kind == Kind::Batch
                && matches!(self.rights, Rights::Proxy)
                && instance.service.disk.is_none()
            {
                activity.serving(true);
                let execute = |request| instance.service.handle(now, request);
                self.outbox.push(batch::answer(frame, execute)?);
                continue;
            }
            let id = frame.header.id;
            let request = Request::from_frame(frame)?;
            if !self.rights.allows_kind(&request) {
                return Err(FrameError::Unexpected(request.kind()));
            }
            // Pings do not extend the session, or it would never end.
            activity.serving(!matches!(request, Request::Ping { .. }));
            let in_memory = |request| match &self.rights {
                Rights::Proxy => instance.service.handle(now, request),
                rights => {
                    let epoch = rights.epoch(&request);
                    instance.service.handle_direct(now, request, epoch)
                }
            };
            let (reply, weight) = match (request, &instance.service.disk) {
                (request, _) if !self.rights.allows(&request) => {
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
                    spill::handle(instance.clone(), disk.clone(), request, in_memory),
                    DISK_WEIGHT,
                ),
                (request, _) => {
                    let is_piggybacked =
                        id == NO_REPLY_ID && matches!(request.kind(), Kind::Delete | Kind::Free);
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
        if self.has_capacity()
            && let Some(intake) = &mut self.intake
            && let Err(refused) = intake.admit(instance, &self.stream, &mut self.decoder)
        {
            if refused.kind != Kind::Put {
                return Err(FrameError::Unexpected(refused.kind));
            }
            instance.service.counters.full.inc();
            self.outbox.push(Reply::Full.into_frame(refused.id));
        }
        Ok(())
    }

    /// Returns the time until the next check, or an error if the peer has stalled or must free its slot.
    fn until_stalled(&self) -> Result<Duration, LinkError> {
        if matches!(self.rights, Rights::Proxy) && !self.outbox.has_remaining() {
            return Ok(STALL_TIMEOUT);
        }
        let silence = clock::now() - self.progress;
        let left = STALL_TIMEOUT.saturating_sub(silence);
        let is_busy = self.outbox.has_remaining()
            || self.deferred > 0
            || self.send_queue.is_backed_up()
            || self.intake.as_ref().is_some_and(Intake::is_receiving);
        let is_idle = silence >= CROWDED_IDLE_TIMEOUT && !is_busy;
        match &self.rights {
            _ if left.is_zero() => Err(LinkError::Stalled),
            Rights::Client(_, slot) if is_idle && slot.is_needed() => Err(LinkError::Idle),
            Rights::Client(..) => Ok(left.min(CROWDED_IDLE_TIMEOUT / 2)),
            _ => Ok(left),
        }
    }

    /// Takes one step: collects a deferred reply, reads, or writes.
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
                self.record_input();
                self.outbox.push(reply);
                return Poll::Ready(Ok(()));
            }
        }
        let enough = self.outbox.frames() >= BATCH_FRAMES
            || self.outbox.remaining() >= BATCH_BYTES
            || self.input >= BATCH_INPUT && self.outbox.has_remaining();
        if enough && let Poll::Ready(written) = self.poll_write(context) {
            return Poll::Ready(written);
        }
        if self.has_capacity()
            && let Poll::Ready(read) = self.poll_read(context)?
        {
            self.record_input();
            self.input = self.input.saturating_add(read);
            return Poll::Ready(if read > 0 {
                Ok(())
            } else {
                Err(LinkError::Closed)
            });
        }
        if !enough {
            return self.poll_write(context);
        }
        Poll::Pending
    }

    /// Counts input as progress, unless replies are queued: a peer that does not read is stalled.
    fn record_input(&mut self) {
        if !self.outbox.has_remaining() {
            self.progress = clock::now();
        }
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if let Some(intake) = &mut self.intake {
            return intake.poll_read(context, &mut self.stream, &mut self.decoder);
        }
        let reader = Pin::new(&mut self.stream.reader);
        poll_read_buf(reader, context, &mut self.decoder.buffer())
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<Result<(), LinkError>> {
        let writer = &mut self.stream.writer;
        ready!(
            self.send_queue
                .poll_write(context, writer, &mut self.outbox)
        )?;
        (self.progress, self.input) = (clock::now(), 0);
        Poll::Ready(Ok(()))
    }

    fn has_capacity(&self) -> bool {
        self.outbox.frames() < MAX_FRAMES
            && self.outbox.remaining() < MAX_BYTES
            && self.deferred < MAX_DEFERRED
    }

    /// Closes a lost link, without trying to deliver what it has queued.
    pub(crate) fn abandon(self) {
        self.send_queue.abandon(&self.stream.writer);
    }

    /// Flushes the outbox and closes the connection gracefully, so that the peer reads every byte.
    async fn close(&mut self) -> io::Result<()> {
        self.stream.writer.write_all_buf(&mut self.outbox).await?;
        shut_down(&mut self.stream).await
    }
}

/// Closes a link so that the peer reads every byte that was written. There is no timeout.
pub(crate) async fn shut_down(stream: &mut LinkStream) -> io::Result<()> {
    stream.writer.shutdown().await?;
    // Closing with unread requests would reset the connection and discard whatever the peer has
    // not read yet.
    let mut ignored = Vec::with_capacity(64 << 10);
    while stream.reader.read_buf(&mut ignored).await? > 0 {
        ignored.clear();
    }
    Ok(())
}
