//! The lock of what wakes tasks by hand. The test `interleavings` has that of loom in its place.

pub(crate) use std::sync::{Mutex, MutexGuard};
