//! What the server reports to its observer.

pub(crate) use super::record::{CommandRecord, CommandResult};
use super::{info::Figures, last_use::LastUse, statistics::CommandStatistics};

/// Counts what happens on the Redis port.
pub trait Observe: Send + Sync + 'static {
    /// A connection was accepted.
    fn connection_opened(&self);

    /// An accepted connection ended.
    fn connection_closed(&self);

    /// A connection was refused because there are too many.
    fn connection_refused(&self);

    /// Commands were answered, one after another.
    fn commands(&self, answered: &[CommandRecord]);

    /// Returns the idle timer, which ongoing uses of the cache hold.
    fn last_use(&self) -> &LastUse;

    /// A reply ended midway: its bytes could not be had, after its length was sent.
    fn aborted_reply(&self);

    /// A user was refused a `command`, a `key` or a `channel`, or to authenticate (`auth`).
    fn denied(&self, reason: &'static str);

    /// A connection was dropped: its peer stalled, was idle for too long, or vanished.
    fn dropped(&self, reason: &'static str);

    /// What `INFO` and `CONFIG GET` tell.
    fn figures(&self) -> Figures;

    /// Values may have so many bytes together from now on; 0 for what the nodes hold.
    fn limit_memory(&self, bytes: u64);

    /// Whether that is so little that no value fits.
    fn is_out_of_memory(&self) -> bool;

    /// What is counted of each command.
    fn statistics(&self) -> &CommandStatistics;
}
