//! Access to buckets: an S3 client of the gateway that exchanges cached bytes with the nodes.
//!
//! In reading order:
//!
//! - `handle`: the public handles, and the operations that transfer no object;
//! - `options` and `object_info`: their arguments and results;
//! - `read`: reads ranges of one version; `windows`: groups the ranges into requests;
//! - `locations`: remembers where the ranges of a planned read are; `direct_reads`: reports how far it got;
//! - `writer`: splits an object into parts; `upload`: stores one object or part;
//! - `batch`: transfers many objects at once;
//! - `origin`: waits for the cache's transfers to and from an origin;
//! - `inventory`: lists and frees what is cached;
//! - `request`, `response` and `documents`: what is sent and received;
//! - `gateways`: the connection pool; `endpoint`: its addresses; `retry`: when to send again.

pub(crate) mod batch;
mod direct_reads;
mod documents;
mod endpoint;
mod gateways;
pub(crate) mod handle;
mod inventory;
mod locations;
pub(crate) mod object_info;
pub(crate) mod options;
mod origin;
pub(crate) mod read;
mod request;
mod response;
pub(crate) mod retry;
mod upload;
mod windows;
pub(crate) mod writer;
