//! Why a client's session ends before the client or the proxy wants it to.

use std::io;

use infinicache_wire::front::NoMark;

use crate::journal::TooManyAnswers;

/// Why a session cannot go on.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    /// What there is to say of the client.
    #[error("client: {0}")]
    Client(#[from] infinicache_connection::Error),
    /// The value of a reply could not be read to its end.
    #[error("nodes: {0}")]
    Nodes(#[from] io::Error),
    /// The proxy says what makes no sense.
    #[error("the proxy refers to a value in a way that cannot be read: {0}")]
    Reference(#[from] serde_json::Error),
    /// The proxy says what makes no sense.
    #[error("the proxy says what is no mark")]
    Mark(#[from] NoMark),
    /// The proxy says what makes no sense.
    #[error(transparent)]
    Answers(#[from] TooManyAnswers),
    /// The proxy was lost, and the session cannot be restored at another.
    #[error("the proxy was lost, and {0}")]
    Bound(&'static str),
}

/// Why the commands of a client are not passed on.
#[derive(Debug)]
pub(crate) enum Interruption {
    /// The proxy is lost.
    Lost,
    /// The connection to the client cannot go on.
    Client(infinicache_connection::Error),
}

impl From<infinicache_connection::Error> for Interruption {
    fn from(error: infinicache_connection::Error) -> Self {
        Self::Client(error)
    }
}
