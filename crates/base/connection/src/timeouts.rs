//! Connection timeouts.

use std::time::Duration;

/// The timeouts of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// Maximum time without progress during a request or reply.
    pub stall: Duration,
    /// Maximum time between commands, if limited.
    pub idle: Option<Duration>,
}
