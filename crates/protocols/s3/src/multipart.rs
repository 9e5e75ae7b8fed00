//! Multipart uploads.
//!
//! An upload and each of its parts are values in a hidden database, so any gateway can continue it,
//! also after a failover. The bytes of a part are an extent, and completing the upload makes a list of
//! those extents the object.
//!
//! - `upload`: those values; `layout`: the sizes of a completed object's parts;
//! - `overflow`: the parts that do not fit in the backlog of a write-back bucket;
//! - `segmented`: a large put, which the pool gets as an upload;
//! - `single_part`: a put that does not fit, which the origin gets as an upload;
//! - `at_origin`: the requests that `overflow` and `single_part` share;
//! - `part_files`: the parts that do not fit, if the origin is a directory;
//! - `part_copy`: makes a part of another object;
//! - `parts`: starts and aborts an upload, and adds parts; `complete` and `listing`: the rest.

pub(crate) mod at_origin;
pub(crate) mod complete;
pub(crate) mod layout;
pub(crate) mod listing;
pub(crate) mod overflow;
pub(crate) mod part_copy;
mod part_files;
pub(crate) mod parts;
pub(crate) mod segmented;
pub(crate) mod single_part;
pub(crate) mod upload;
