//! Caches the objects of origins and mirrors, page by page. It knows no backlog: write-back hands it each object
//! that has reached its origin.
//!
//! - `read_through`: the shared state; `resolve`: turns a key into an object that a client may see;
//! - `sources` and `origin_source`: the origin of each key; `origin_attributes`: what clients see of an object;
//! - `origin_records`: the known versions; `recovery` and `written_label`: how a new leader finds them;
//! - `fill`, `fill_tokens` and `lookup`: ask an origin about a missing key; `heads`: the lifetime of that key;
//! - `revalidation` and `listed`: ask it about a cached key; `listing`: lists it;
//! - `origin_pages`: finds the pages for readers; `download` and `prefetch`: fetch them;
//! - `page_lease` and `admission`: decide who fetches a page, and whether it is stored;
//! - `probation`, `recent_writes`, `unread`: decide what stays;
//! - `adoption`, `written_through`, `flushed`: cache what was written to an origin;
//! - `supplied` and `models`: objects whose pages only their readers can fetch;
//! - `residency`: what is cached of an object;
//! - `counting`: counts reads and fetches; `collection` and `metrics`: the counters.
#![forbid(unsafe_code)]

mod admission;
mod adoption;
mod collection;
mod counting;
mod download;
mod fill;
mod fill_tokens;
#[cfg(test)]
mod fixture;
mod flushed;
mod heads;
mod listed;
mod listing;
mod lookup;
mod metrics;
mod models;
pub mod origin_attributes;
mod origin_pages;
mod origin_records;
mod origin_source;
mod page_lease;
mod prefetch;
mod probation;
mod read_through;
mod recent_writes;
mod recovery;
mod residency;
mod resolve;
mod revalidation;
mod sources;
mod supplied;
mod unread;
mod written_label;
mod written_through;

#[cfg(fuzzing)]
pub use crate::written_label::check_written_label;

pub use crate::{
    collection::Collection,
    counting::Counting,
    models::stored_model_bytes,
    origin_pages::RemotePage,
    origin_source::{OriginSource, implied_attributes, validator::validator_of_etag},
    page_lease::{RemoteLease, RemoteLeases},
    read_through::{ReadThrough, ReadThroughParts},
    recovery::OriginOwner,
    sources::Sources,
    unread::{UnreadLimits, UnreadSweep},
};
