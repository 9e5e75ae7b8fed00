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
//! - `direct`: lets the library exchange the bytes with the nodes;
//! - `destination`: decides where a write goes; `reservation`: its room in a backlog;
//! - `write`: stores an object; `compose`: makes one of bytes that the cache has;
//! - `origin_key`, `through` and `origin_retries`: pass a request to an origin;
//! - `staging`: caches what is passed on; `segments`: cuts a body into extents;
//! - `write_back`: waits for the backlog of a bucket; `origin_copy`: has its origin make copies;
//! - `xml`, `document`, `response` and `error`: what is sent and received.
#![forbid(unsafe_code)]

mod auth;
mod buckets;
mod call;
mod compose;
mod destination;
mod direct;
mod document;
mod error;
mod etag;
#[cfg(any(test, fuzzing))]
mod fuzzing;
mod gateway;
mod key_claim;
mod keys;
mod md5s;
mod memo;
mod metadata;
mod multipart;
mod names;
mod operations;
mod options;
mod origin_checksums;
mod origin_copy;
mod origin_key;
mod origin_retries;
mod payload;
mod reservation;
mod response;
mod route;
mod segments;
mod staging;
mod target;
mod through;
mod write;
mod write_back;
mod xml;

#[cfg(fuzzing)]
pub use crate::fuzzing::check_request;
pub use crate::{
    buckets::MAX_LOOKUPS,
    gateway::Gateway,
    options::{BucketSpec, InvalidBucket, S3Options},
};
