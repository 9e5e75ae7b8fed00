//! Pull-through mirrors of a Hugging Face hub and of OCI registries.
//!
//! ```text
//! request ──▶ hub, registry ──▶ responses  may this client read it, and what is its digest?
//!                          └──▶ file       its bytes, from pages that its readers supply
//! ```
//!
//! Eviction, leases and read-ahead belong to the pages. The leader never sees a client's
//! credentials. In reading order:
//!
//! - `options` and `spec`: the flags; `repositories`: their patterns;
//! - `mirror`: the handler of the port; `endpoint`: its address, as a client sees it;
//! - `hub` and `registry`: the two protocols; `path`, `headers` and `reply`: what they share;
//! - `pass_on`: the requests that are not cached;
//! - `authorization`, `credentials`, `credentials_file` and `access`: whose credentials go where;
//! - `responses`, `request`, `response`, `response_store` and `health`: metadata and permission;
//! - `selection` and `content`: the ranges that a request asks for, and the body that has them;
//! - `file` and `source`: where a file's bytes are;
//! - `verify`, `digest`, `hashing` and `held_back`: their check;
//! - `fetcher`, `upstream`, `limits` and `tokens`: requests to an upstream;
//! - `storage`: requests to the cache;
//! - [`warm`]: a client of the port;
//! - `shared_work`, `error` and `metrics`.
#![forbid(unsafe_code)]

mod access;
mod authorization;
mod content;
mod credentials;
mod credentials_file;
mod digest;
mod endpoint;
mod error;
mod fetcher;
mod file;
#[cfg(any(test, fuzzing))]
mod fuzzing;
mod hashing;
mod headers;
mod health;
mod held_back;
mod hub;
mod intermediary;
mod limits;
mod metrics;
mod mirror;
mod options;
mod pass_on;
mod path;
mod registry;
mod reply;
mod repositories;
mod request;
mod response;
mod response_store;
mod responses;
mod selection;
mod shared_work;
mod source;
mod spec;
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
    options::{MirrorList, MirrorOptions},
    spec::{MirrorKind, MirrorSpec, SpecError},
};
