//! Multiplexes concurrent requests over one connection.
//!
//! A caller allocates a slot for its reply and queues its frame (`slots`). The `driver` batches
//! queued frames into vectored writes and delivers each reply to its slot. Requests are sent in the
//! order queued. Replies may arrive in any order, and a canceled call does not affect the others.
//!
//! Credit-based flow control limits the payload in flight to each member, so an unresponsive member
//! delays only its own callers.

mod driver;
mod in_place;
mod overlap;
mod round;
mod slots;

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::{Arc, OnceLock, atomic::Ordering::Relaxed},
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use infinicache_host::{clock, shared_task::SharedTask};
use infinicache_wire::{Decoder, Frame, MAX_PAYLOAD, MemberId, Reply, Request, frame::NO_REPLY_ID};
use infinicache_zero_copy::loan::Loan;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::{OwnedSemaphorePermit, Semaphore},
    task::yield_now,
    time,
};

use self::{
    driver::{Driver, Shared},
    in_place::Destination,
    round::Round,
};
use crate::link::NodeLink;

/// The maximum payload in flight to one member, in bytes: 8 units.
pub const MEMBER_CREDIT: usize = 8 * MAX_PAYLOAD;

/// The time after which a call fails with [`Reply::Late`].
pub const CALL_DEADLINE: Duration = Duration::from_secs(10);

/// A connection shared by many callers. It is closed when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Mux(Arc<Handle>);

/// Closes the connection on drop. Only callers hold it, so the driver cannot keep itself alive.
#[derive(Debug)]
struct Handle(Arc<Shared>);

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Mux {
    /// Starts the driver. It runs on `quiet_links`, and moves to its own task while the link is
    /// busy.
    ///
    /// `decoder` may contain bytes that were already read. `unsolicited` is called for each frame
    /// that is not a reply.
    pub fn start_on(
        quiet_links: Option<SharedTask>,
        reader: impl AsyncRead + Send + 'static,
        writer: impl AsyncWrite + Send + 'static,
        decoder: Decoder,
        unsolicited: impl FnMut(Frame) + Send + 'static,
    ) -> Self {
        let shared = Arc::new(Shared::new());
        let driver = Driver {
            shared: shared.clone(),
            reader: Box::pin(reader),
            decoder,
            in_place: None,
            unsolicited: Box::new(unsolicited),
        };
        driver.start(Box::pin(writer), quiet_links);
        Self(Arc::new(Handle(shared)))
    }

    /// Like [`Self::start_on`], but always runs the driver on its own task.
    pub fn start(
        reader: impl AsyncRead + Send + 'static,
        writer: impl AsyncWrite + Send + 'static,
        decoder: Decoder,
        unsolicited: impl FnMut(Frame) + Send + 'static,
    ) -> Self {
        Self::start_on(None, reader, writer, decoder, unsolicited)
    }

    /// Returns a link to `member` over this connection, with its own credit.
    pub fn link(&self, member: MemberId) -> MuxLink {
        MuxLink {
            mux: self.clone(),
            member,
            credit: Arc::new(Semaphore::new(MEMBER_CREDIT)),
        }
    }

    /// Waits until the connection is closed.
    pub async fn closed(&self) {
        self.shared().closed.cancelled().await;
    }

    /// Returns whether the connection is closed.
    pub fn is_closed(&self) -> bool {
        self.shared().closed.is_cancelled()
    }

    /// Returns whether an error has closed the connection, rather than one of its ends.
    pub fn has_failed(&self) -> bool {
        self.shared().has_failed.load(Relaxed)
    }

    /// Returns when data was last received, or when the connection started if none was.
    pub fn heard(&self) -> Instant {
        self.shared().last_read()
    }

    /// Returns the latest start time of any request that got a reply, on the
    /// [lease clock](clock::boottime). The peer still accepted the caller as leader at that time.
    pub fn vouched(&self) -> Option<Instant> {
        self.shared().slots().vouched
    }

    /// Closes the connection. All pending calls return [`Reply::Unreachable`].
    pub fn close(&self) {
        self.shared().close();
    }

    fn shared(&self) -> &Arc<Shared> {
        &self.0.0
    }

    /// Queues a request.
    fn queue(
        self,
        member: MemberId,
        request: Request,
        credit: Option<OwnedSemaphorePermit>,
        loan: Option<Loan>,
        deadline: Instant,
    ) -> PendingCall {
        let made = clock::boottime();
        let frame = request.into_frame(NO_REPLY_ID, member);
        let destination = loan.map(|loan| Destination::new(loan, &frame.header));
        let mut slots = self.shared().slots();
        let id = slots.begin(frame, made, deadline);
        if let Some(credit) = credit {
            slots.hold_credit(id, credit);
        }
        if let Some(destination) = destination {
            slots.set_destination(id, destination);
        }
        drop(slots);
        PendingCall {
            mux: Some(self),
            id,
        }
    }

    /// Queues a frame that expects no reply. Returns false if the queue is full or closed.
    pub fn post(&self, frame: Frame) -> bool {
        self.shared().slots().post(frame)
    }

    /// Queues a frame to be written together with the next one, or on its own at `latest`. The peer
    /// processes frames in order, so a reply to any later request confirms this frame.
    pub fn piggyback(&self, frame: Frame, latest: Instant) {
        self.shared().slots().piggyback(frame, latest);
    }

    /// Closes the connection and returns the unconfirmed piggybacked frames, in order.
    pub fn close_with_unconfirmed(&self) -> Vec<Frame> {
        self.close();
        self.shared().slots().take_unconfirmed()
    }
}

/// The future reply to a queued request. If it is dropped, the request might not be sent.
#[derive(Debug)]
#[must_use]
struct PendingCall {
    /// `None` once the reply has been taken.
    mux: Option<Mux>,
    id: u32,
}

impl Future for PendingCall {
    type Output = Reply;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Reply> {
        let mux = self.mux.as_ref().expect("polled after completion");
        let reply = ready!(mux.shared().slots().poll(self.id, context.waker()));
        self.mux = None;
        Poll::Ready(reply)
    }
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        if let Some(mux) = &self.mux {
            mux.shared().slots().release(self.id);
        }
    }
}

/// A link to one member over a shared connection.
#[derive(Clone, Debug)]
pub struct MuxLink {
    mux: Mux,
    member: MemberId,
    credit: Arc<Semaphore>,
}

impl MuxLink {
    /// Returns the underlying connection.
    pub fn mux(&self) -> &Mux {
        &self.mux
    }

    /// Like [`NodeLink::call`], but with a custom timeout, for requests that are unusually slow.
    pub async fn call_within(&self, request: Request, deadline: Duration) -> Reply {
        self.call_with_credit(request, None, deadline, || ()).await
    }

    /// Like [`NodeLink::call`], but calls `written` once the socket has taken the request. It then usually
    /// arrives before anything that this process causes afterwards.
    pub async fn call_noting_write(
        &self,
        request: Request,
        written: impl FnOnce() + Send,
    ) -> Reply {
        let slots = || self.mux.shared().slots();
        let position = OnceLock::new();
        let queued = || {
            position.get_or_init(|| slots().end_of_queue());
        };
        let mut call = pin!(self.call_with_credit(request, None, CALL_DEADLINE, queued));
        let mut written = Some(written);
        poll_fn(|context| {
            let reply = call.as_mut().poll(context);
            let is_due = |_: &mut _| {
                position
                    .get()
                    .is_some_and(|position| slots().is_written(*position, context.waker()))
            };
            if let Some(written) = written.take_if(is_due) {
                written();
            }
            reply
        })
        .await
    }

    /// Waits for credit to send `bytes`. Returns `None` if there is none by `deadline`.
    async fn take_credit(&self, bytes: usize, deadline: Instant) -> Option<OwnedSemaphorePermit> {
        let bytes = u32::try_from(bytes).expect("a payload is at most one unit");
        if let Ok(credit) = self.credit.clone().try_acquire_many_owned(bytes) {
            return Some(credit);
        }
        let acquiring = self.credit.clone().acquire_many_owned(bytes);
        let credit = Box::pin(time::timeout_at(deadline.into(), acquiring)).await;
        Some(credit.ok()?.expect("never closed"))
    }

    async fn call_with_credit(
        &self,
        request: Request,
        loan: Option<Loan>,
        deadline: Duration,
        sent: impl FnOnce() + Send,
    ) -> Reply {
        let deadline = clock::now() + deadline;
        // Only units consume credit, so that control requests never queue behind them.
        let credit = match &request {
            Request::Put { bytes, .. } => match self.take_credit(bytes.len(), deadline).await {
                Some(credit) => Some(credit),
                None => return Reply::Late,
            },
            _ => None,
        };
        let mux = self.mux.clone();
        let call = mux.queue(self.member, request, credit, loan, deadline);
        sent();
        let reply = call.await;
        if reply == Reply::Unreachable {
            // A closed link fails without waiting. Yield, or a retry loop would block the thread.
            yield_now().await;
        }
        reply
    }
}

impl NodeLink for MuxLink {
    fn call(&self, request: Request) -> impl Future<Output = Reply> + Send {
        self.call_into(request, None)
    }

    fn call_into(
        &self,
        request: Request,
        loan: Option<Loan>,
    ) -> impl Future<Output = Reply> + Send {
        self.call_with_credit(request, loan, CALL_DEADLINE, || ())
    }

    fn call_noting(
        &self,
        request: Request,
        sent: impl FnOnce() + Send,
    ) -> impl Future<Output = Reply> + Send {
        self.call_with_credit(request, None, CALL_DEADLINE, sent)
    }
}

/// Sends each request to its member concurrently and returns the replies in the same order.
///
/// A member that has not replied by `deadline` yields [`Reply::Late`], but may still have executed
/// the request. These requests bypass flow control, so their payloads must be small.
///
/// # Cancellation
///
/// Cancel safe: the replies are discarded, and the requests may still be sent.
pub async fn ask_at_once(asked: Vec<(MuxLink, Request)>, deadline: Instant) -> Vec<Reply> {
    let made = clock::boottime();
    let (round, places) = Round::new(asked.len());
    let ask = |((link, request), place): ((MuxLink, Request), _)| {
        let frame = request.into_frame(NO_REPLY_ID, link.member);
        link.mux.shared().slots().ask(frame, place, made, deadline);
        link
    };
    // A connection closes with its last link.
    let _links = Vec::from_iter(asked.into_iter().zip(places).map(ask));
    round.replies().await
}
