//! Faults injected between a client and the API server.

use std::collections::VecDeque;

/// The fault that affects a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The request is handled normally.
    None,
    /// The request never arrives.
    Lost,
    /// The request takes effect, but the response is lost.
    ResponseLost,
    /// The server responds with 429.
    Busy,
    /// The server accepts the request and never responds.
    Hung,
}

/// The faults for the next requests, in order. Later requests succeed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Faults(VecDeque<Fault>);

impl Faults {
    pub(crate) fn set(&mut self, faults: impl IntoIterator<Item = Fault>) {
        self.0 = faults.into_iter().collect();
    }

    pub(super) fn next(&mut self) -> Fault {
        self.0.pop_front().unwrap_or(Fault::None)
    }
}
