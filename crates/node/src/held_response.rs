//! The body of a wake response that stays open for the whole session.
//!
//! The first line is sent immediately and identifies the instance. The last gives the reason why
//! the session ended. The body uses chunked encoding, so intermediaries forward the first line
//! without waiting for the rest.

use std::{
    convert::Infallible,
    pin::Pin,
    task::{Context, Poll, ready},
};

use axum::body::Bytes;
use hyper::body::{Body, Frame};
use infinicache_wire::wake_answer::{SessionEnd, WakeAnswer};

pub(crate) struct HeldResponse {
    answer: Option<Bytes>,
    session: Option<Pin<Box<dyn Future<Output = SessionEnd> + Send>>>,
}

impl HeldResponse {
    /// Creates a body that sends `answer`, waits for `session` to end, and then sends the reason.
    pub(crate) fn new(
        answer: &WakeAnswer,
        session: impl Future<Output = SessionEnd> + Send + 'static,
    ) -> Self {
        Self {
            answer: Some(answer.to_line().into()),
            session: Some(Box::pin(session)),
        }
    }
}

impl Body for HeldResponse {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if let Some(answer) = self.answer.take() {
            return Poll::Ready(Some(Ok(Frame::data(answer))));
        }
        let Some(session) = &mut self.session else {
            return Poll::Ready(None);
        };
        let ended = ready!(session.as_mut().poll(context));
        self.session = None;
        Poll::Ready(Some(Ok(Frame::data(ended.to_line().into()))))
    }
}
