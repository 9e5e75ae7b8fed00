//! A load generator and trace replayer for caches.
//!
//! It runs a [`workload`] against a target, which is any RESP, S3 or web server, or infinicache
//! through its native client. It times every reply, verifies a sample of the values, and counts
//! failures.
//! It knows nothing about command lines or files, and does not judge the results.
//!
//! Modules, in reading order:
//!
//! - [`target`], [`workload`]: the server to measure and the requests to send;
//! - [`weights`], [`popularity`], [`random`]: random choice of the next request;
//! - [`value`], [`keys`]: verifiable values and their key names;
//! - [`request`]: requests, outcomes and failures;
//! - [`resp`], [`native`] and [`http`]: the protocols; [`link`]: one user's connection over any;
//! - [`schedule`] and [`ticker`]: request timing at a fixed rate;
//! - [`drive`]: one user's request loop; [`session`]: all users of a target;
//! - [`tally`]: counts and latencies; [`memory`]: the target's memory use;
//! - [`plan`]: runs workloads on one or two targets; [`compare`]: compares two targets;
//! - [`report`]: text, JSON and HTML reports;
//! - [`mod@replay`]: trace replay.
#![forbid(unsafe_code)]

pub mod compare;
pub mod drive;
pub mod http;
pub mod keys;
pub mod link;
pub mod memory;
pub mod native;
pub mod plan;
pub mod popularity;
pub mod random;
pub mod replay;
pub mod report;
pub mod request;
pub mod resp;
pub mod schedule;
pub mod session;
pub mod tally;
pub mod target;
pub mod ticker;
pub mod value;
pub mod weights;
pub mod workload;
