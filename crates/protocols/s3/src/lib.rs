//! The S3 gateway, which serves the keys under a prefix as a bucket.
//!
//! It keeps no state that it cannot compute again, so any number of processes can run it. It reaches
//! the cache through [`infinicache_http::Store`], and knows nothing about nodes or codes.
//!
//! In reading order:
//!
//! - `options`, `names` and `keys`: the buckets and access keys that an operator configures;
//! - `gateway`: the steps of a request; `call`: what an operation works with;
//! - `target` and `route`: the bucket, key and operation that a request names;
//! - `auth`: signatures, and who may do what;
//! - `payload`: decodes and verifies a request's body;
//! - `buckets`: the buckets that exist; `metadata`: the headers that are stored with an object;
//! - `etag`: the ETags that clients see; `md5s`, `origin_checksums` and `memo`: hashes that are not
//!   stored with an object;
//! - `operations` and `multipart`: the operations;
//! - `direct`: lets the library exchange the bytes with the nodes; `batch`: its many objects in one request;
//! - `writes`: where a write goes, and how it gets there;
//! - `xml`, `document`, `response` and `error`: what is sent and received.
#![forbid(unsafe_code)]

mod auth;
mod batch;
mod buckets;
mod call;
mod direct;
mod document;
mod error;
mod etag;
#[cfg(any(test, fuzzing))]
mod fuzzing;
mod gateway;
mod keys;
mod md5s;
mod memo;
mod metadata;
mod multipart;
mod names;
mod operations;
mod options;
mod origin_checksums;
mod payload;
mod response;
mod route;
mod target;
mod writes;
mod xml;

#[cfg(fuzzing)]
pub use crate::fuzzing::check_request;
pub use crate::{
    buckets::MAX_LOOKUPS,
    gateway::Gateway,
    options::{BucketSpec, InvalidBucket, S3Options},
};
