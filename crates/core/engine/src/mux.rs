//! One connection, many requests: frames out, frames in, answers to their callers.
//!
//! A caller takes a slot for its answer and queues its frame (`slots`). The `driver` takes what is
//! queued into one vectored write, and puts each reply into its slot. Requests leave in the order
//! in which they were queued. Answers may come in any order, and a caller that has left does not
//! disturb the others.
//!
//! Payload in flight to each member is bounded by credit: a member that does
//! not answer delays its own callers and no others.

mod driver;
mod overlap;
mod slots;

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use infinicache_host::{clock, shared_task::SharedTask};
use infinicache_wire::{Decoder, Frame, MAX_PAYLOAD, MemberId, Reply, Request, frame::UNANSWERED};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::Semaphore,
    task::yield_now,
    time,
};

use self::driver::{Driver, Shared};
use crate::link::NodeLink;

/// Payload that may be on its way to one member: 8 units.
pub const MEMBER_CREDIT: usize = 8 * MAX_PAYLOAD;

/// How long a member may take to answer before it counts as late.
pub const CALL_DEADLINE: Duration = Duration::from_secs(10);

/// A connection that many callers share. Clones are handles to the same one; it ends with the last.
#[derive(Clone, Debug)]
pub struct Mux(Arc<Handle>);

/// What the callers share. The driver does not: it ends when this is dropped.
#[derive(Debug)]
struct Handle(Arc<Shared>);

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Mux {
    /// Starts the driver. It runs on `quiet_links`, and on a task of its own while the link is busy.
    ///
    /// `decoder` may hold bytes that were read already; `unsolicited` is given each frame that answers
    /// nothing.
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
            unsolicited: Box::new(unsolicited),
        };
        driver.start(Box::pin(writer), quiet_links);
        Self(Arc::new(Handle(shared)))
    }

    /// The same, always on a task of its own.
    pub fn start(
        reader: impl AsyncRead + Send + 'static,
        writer: impl AsyncWrite + Send + 'static,
        decoder: Decoder,
        unsolicited: impl FnMut(Frame) + Send + 'static,
    ) -> Self {
        Self::start_on(None, reader, writer, decoder, unsolicited)
    }

    /// The route to one member over this connection.
    pub fn link(&self, member: MemberId) -> MuxLink {
        MuxLink {
            mux: self.clone(),
            member,
            credit: Arc::new(Semaphore::new(MEMBER_CREDIT)),
        }
    }

    /// Waits until the connection has ended.
    pub async fn closed(&self) {
        self.shared().closed.cancelled().await;
    }

    /// Whether the connection has ended.
    pub fn is_closed(&self) -> bool {
        self.shared().closed.is_cancelled()
    }

    /// When anything last came over the connection; at first, when it began.
    pub fn heard(&self) -> Instant {
        self.shared().heard()
    }

    /// When the last request was made that was answered, by the [clock of leases](clock::boottime):
    /// the peer that answered it took the caller for the one to be answered since.
    pub fn vouched(&self) -> Option<Instant> {
        self.shared().slots().vouched
    }

    /// Ends the connection: every caller that waits for an answer gets [`Reply::Unreachable`].
    pub fn close(&self) {
        self.shared().close();
    }

    fn shared(&self) -> &Arc<Shared> {
        &self.0.0
    }

    /// Queues a frame that nothing is answered to; whether there was room.
    pub fn post(&self, frame: Frame) -> bool {
        self.shared().slots().post(frame)
    }

    /// Queues a frame that leaves ahead of the next one, in the same write, and alone at `latest`. The
    /// peer takes frames in order, so its answer to any later request confirms this one.
    pub fn piggyback(&self, frame: Frame, latest: Instant) {
        self.shared().slots().piggyback(frame, latest);
    }

    /// Ends the connection; the piggybacked frames that the peer has not confirmed, in their order.
    pub fn close_with_unconfirmed(&self) -> Vec<Frame> {
        self.close();
        self.shared().slots().take_unconfirmed()
    }
}

/// The answer to a request that has been queued. Once it is dropped, the request may not be sent.
#[derive(Debug)]
#[must_use]
struct PendingCall {
    /// None once the answer was taken.
    mux: Option<Mux>,
    id: u32,
}

impl Future for PendingCall {
    type Output = Reply;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Reply> {
        let mux = self.mux.as_ref().expect("a call has one answer");
        let reply = ready!(mux.shared().slots().poll(self.id, context.waker()));
        self.mux = None;
        Poll::Ready(reply)
    }
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        if let Some(mux) = &self.mux {
            mux.shared().slots().leave(self.id);
        }
    }
}

/// The route to one member over a shared connection.
#[derive(Clone, Debug)]
pub struct MuxLink {
    mux: Mux,
    member: MemberId,
    credit: Arc<Semaphore>,
}

impl MuxLink {
    /// The connection.
    pub fn mux(&self) -> &Mux {
        &self.mux
    }

    /// The same as [`NodeLink::call`], with a deadline of its own: for what takes longer than
    /// an answer usually does.
    pub async fn call_within(&self, request: Request, deadline: Duration) -> Reply {
        self.within(request, deadline, || ()).await
    }

    /// Queues a request that was `made` by the clock of leases.
    fn queue(&self, request: Request, made: Instant, deadline: Instant) -> PendingCall {
        let frame = request.into_frame(UNANSWERED, self.member);
        let id = self.mux.shared().slots().begin(frame, made, deadline);
        PendingCall {
            mux: Some(self.mux.clone()),
            id,
        }
    }

    async fn within(
        &self,
        request: Request,
        deadline: Duration,
        sent: impl FnOnce() + Send,
    ) -> Reply {
        let deadline = clock::now() + deadline;
        // What decides something must not queue up behind the units that wait for credit.
        let weight = match &request {
            Request::Put { bytes, .. } => bytes.len(),
            _ => 0,
        };
        let credit = u32::try_from(weight).expect("a payload is at most one unit");
        let _credit = match self.credit.try_acquire_many(credit) {
            Ok(credit) => credit,
            Err(_) => match Box::pin(time::timeout_at(
                deadline.into(),
                self.credit.acquire_many(credit),
            ))
            .await
            {
                Ok(credit) => credit.expect("never closed"),
                Err(_) => return Reply::Late,
            },
        };
        let call = self.queue(request, clock::boottime(), deadline);
        sent();
        let reply = call.await;
        if reply == Reply::Unreachable {
            // That may have taken no wait: a caller that tries again must not keep its thread.
            yield_now().await;
        }
        reply
    }
}

impl NodeLink for MuxLink {
    fn call(&self, request: Request) -> impl Future<Output = Reply> + Send {
        self.within(request, CALL_DEADLINE, || ())
    }

    fn call_noting(
        &self,
        request: Request,
        sent: impl FnOnce() + Send,
    ) -> impl Future<Output = Reply> + Send {
        self.within(request, CALL_DEADLINE, sent)
    }
}

/// Asks each member what is asked of it; the answers, in the same order.
///
/// Members that have not answered by `deadline` are [`Reply::Late`]; they may have done what they
/// were asked nevertheless. Payload is not bounded by credit here: it has to be small.
///
/// # Cancellation
///
/// Safe: no caller waits for the answers any more.
pub async fn ask_at_once(asked: Vec<(MuxLink, Request)>, deadline: Instant) -> Vec<Reply> {
    let (mut calls, made) = (Vec::with_capacity(asked.len()), clock::boottime());
    for (link, request) in asked {
        calls.push(link.queue(request, made, deadline));
    }
    let mut replies = Vec::with_capacity(calls.len());
    // The last is likely to answer last, and then wakes the caller for all.
    while let Some(call) = calls.pop() {
        replies.push(call.await);
    }
    replies.reverse();
    replies
}
