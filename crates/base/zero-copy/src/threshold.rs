//! The smallest buffer that is sent by reference or kept for reuse.

/// The size in bytes below which a copy costs less than two more system calls.
pub const MIN_BYTES: usize = 64 << 10;
