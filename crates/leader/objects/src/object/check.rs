//! The state that the readers of an origin's object share while it is revalidated.

use std::{sync::OnceLock, time::Instant};

use tokio_util::sync::CancellationToken;

/// A request that asks the origin whether a version is current. Concurrent reads share it.
#[derive(Debug)]
pub struct Check {
    /// When the request to the origin was started.
    pub began: Instant,
    /// Cancelled when the check ends, with any result.
    pub ended: CancellationToken,
    /// Not set if the origin failed.
    pub is_current: OnceLock<bool>,
}
