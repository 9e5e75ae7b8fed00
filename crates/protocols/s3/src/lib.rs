//! The S3 gateway.
#![forbid(unsafe_code)]
#![allow(dead_code)]

mod gateway;
mod keys;
mod names;
mod options;

pub use crate::gateway::Gateway;
pub use crate::options::{BucketSpec, InvalidBucket, S3Options};
