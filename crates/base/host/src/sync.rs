//! The mutex used by `watch`. The `interleavings` test substitutes loom's.

pub(crate) use std::sync::{Mutex, MutexGuard};
