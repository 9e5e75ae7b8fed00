//! The faults that can be injected into a connection.

use std::time::Duration;

/// A fault that applies to all traffic of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Traffic is forwarded unchanged.
    #[default]
    None,
    /// Traffic is delayed by this long in each direction.
    Late(Duration),
    /// Traffic is limited to this many bytes per second in each direction.
    Slow(u64),
    /// Traffic is discarded, and neither end gets an error. When the fault ends, connections that
    /// lost traffic are reset, as after a route is lost and restored.
    HalfOpen,
    /// Traffic is held back, and resumes when the fault ends.
    Paused,
    /// Each connection is reset after a random number of bytes below this limit.
    Reset(u64),
    /// Each connection is closed in the middle of a frame, after at most about this many bytes.
    CutOff(u64),
    /// One bit of this part is flipped in one of this many frames, on average.
    Corrupt(Part, u64),
}

/// A part of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    Header,
    Payload,
}
