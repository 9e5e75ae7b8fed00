//! Multipart uploads.
//!
//! An upload and each of its parts are values in a hidden database, so any gateway can continue it,
//! also after a failover. Completing it streams the parts into one ordinary value.
//!
//! - `upload`: those values; `layout`: the sizes of a completed object's parts;
//! - `parts`: starts and aborts an upload, and adds parts; `complete` and `listing`: the rest.

pub(crate) mod complete;
pub(crate) mod layout;
pub(crate) mod listing;
pub(crate) mod parts;
pub(crate) mod upload;
