//! Everything between a request's body and the object that results.
//!
//! - [`destination`]: decides where a write goes; [`reservation`]: its room in a backlog;
//! - [`mod@write`]: stores an object; [`compose`]: makes one of bytes that the cache has;
//! - [`origin_key`], [`through`] and [`origin_retries`]: pass a request to an origin;
//! - [`key_claim`]: makes the other changes of its key wait meanwhile;
//! - [`staging`]: caches what is passed on; [`segments`]: cuts a body into extents;
//! - [`write_back`]: waits for the backlog of a bucket; [`origin_copy`]: has its origin make copies.

pub(crate) mod compose;
pub(crate) mod destination;
pub(crate) mod key_claim;
pub(crate) mod origin_copy;
pub(crate) mod origin_key;
pub(crate) mod origin_retries;
pub(crate) mod reservation;
pub(crate) mod segments;
pub(crate) mod staging;
pub(crate) mod through;
pub(crate) mod write;
pub(crate) mod write_back;
