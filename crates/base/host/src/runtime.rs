//! Builds the runtimes of servers.

use std::time::Duration;

use tokio::runtime::Builder;

/// How long a thread for blocking work waits for more. Idle threads take turns, so with tokio's 10 s, ten
/// jobs a second keep the hundred threads of an earlier burst alive, each with its stack and allocator cache.
const BLOCKING_THREAD_IDLE: Duration = Duration::from_millis(250);

/// Returns the builder of a multi-threaded runtime that gives up the threads of a burst soon after it.
pub fn builder() -> Builder {
    let mut builder = Builder::new_multi_thread();
    builder.enable_all().thread_keep_alive(BLOCKING_THREAD_IDLE);
    builder
}
