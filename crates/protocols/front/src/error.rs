//! Errors that end a client's session.

use std::io;

use infinicache_wire::front::ParseMarkError;

use crate::journal::TooManyAnswers;

/// An error that ends a session.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    /// The connection to the client failed.
    #[error("client: {0}")]
    Client(#[from] infinicache_connection::Error),
    /// Reading a value from the nodes failed partway through a reply.
    #[error("nodes: {0}")]
    Nodes(#[from] io::Error),
    /// The leader sent a malformed value reference.
    #[error("invalid value reference from the leader: {0}")]
    Reference(#[from] serde_json::Error),
    /// The leader sent a malformed mark.
    #[error("invalid mark from the leader")]
    Mark(#[from] ParseMarkError),
    /// The leader acknowledged more commands than were sent.
    #[error(transparent)]
    Answers(#[from] TooManyAnswers),
    /// The leader was lost, and the session cannot be resumed on another one.
    #[error("the leader was lost, and {0}")]
    NotResumable(&'static str),
}

/// The reason why forwarding a client's commands stopped.
#[derive(Debug)]
pub(crate) enum Interruption {
    /// The connection to the leader was lost.
    Lost,
    /// The connection to the client failed.
    Client(infinicache_connection::Error),
}

impl From<infinicache_connection::Error> for Interruption {
    fn from(error: infinicache_connection::Error) -> Self {
        Self::Client(error)
    }
}
