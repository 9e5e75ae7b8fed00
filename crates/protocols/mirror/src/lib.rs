//! Pull-through mirrors of a Hugging Face hub and of OCI registries.
#![forbid(unsafe_code)]

mod options;

pub use crate::options::{MirrorKind, MirrorOptions, MirrorSpec, SpecError};
