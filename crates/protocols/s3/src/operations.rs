//! The operations on buckets and whole objects.

pub(crate) mod bucket;
pub(crate) mod contents;
pub(crate) mod copy;
pub(crate) mod copy_source;
pub(crate) mod delete;
pub(crate) mod get;
pub(crate) mod list;
mod origin_checksum;
pub(crate) mod put;
pub(crate) mod tags;
