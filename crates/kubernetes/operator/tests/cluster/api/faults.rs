//! What goes wrong between a client and its API server.

use std::collections::VecDeque;

/// What becomes of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// It is answered.
    None,
    /// It does not arrive.
    Lost,
    /// The server does it, and the client gets no answer.
    Unheard,
    /// The server is busy.
    Busy,
    /// The server takes it, and never answers.
    Hung,
}

/// What becomes of the next requests; of those after them, nothing.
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
