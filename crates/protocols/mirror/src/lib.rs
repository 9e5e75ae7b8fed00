//! Pull-through mirrors of a Hugging Face hub and of OCI registries.
//!
//! ```text
//! request ──▶ hub, registry ──▶ answers    may this client read it, and what is its digest?
//!                          └──▶ file       its bytes, from pages that its readers supply
//! ```
//!
//! Eviction, leases and read-ahead belong to the pages. The leader never sees a client's
//! credentials. In reading order:
//!
//! - `options`: the flags; `mirror`: the handler of the port;
//! - `hub` and `registry`: the two protocols; `path`, `headers` and `reply`: what they share;
//! - `answers`, `answer` and `credentials`: metadata and permission;
//! - `selection` and `content`: the ranges that a request asks for, and the body that has them;
//! - `file` and `source`: where a file's bytes are; `verify`, `digest` and `held_back`: their check;
//! - `fetcher`, `upstream` and `tokens`: requests to an upstream;
//! - `storage`: requests to the cache;
//! - [`warm`]: a client of the port;
//! - `shared_work`, `error` and `metrics`.
#![forbid(unsafe_code)]

mod answer;
mod answers;
mod content;
mod credentials;
mod digest;
mod error;
mod fetcher;
mod file;
#[cfg(any(test, fuzzing))]
mod fuzzing;
mod headers;
mod held_back;
mod hub;
mod metrics;
mod mirror;
mod options;
mod path;
mod registry;
mod reply;
mod selection;
mod shared_work;
mod source;
mod storage;
mod tokens;
mod upstream;
mod verify;
pub mod warm;

#[cfg(fuzzing)]
pub use crate::fuzzing::check_parsers;
pub use crate::{
    metrics::MirrorMetrics,
    mirror::Mirror,
    options::{MirrorKind, MirrorOptions, MirrorSpec, SpecError},
};
