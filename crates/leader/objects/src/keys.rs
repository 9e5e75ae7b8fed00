//! The encoding of keys in the catalog.
//!
//! - [`database`]: numbered databases;
//! - [`tenant`]: tenant prefixes;
//! - [`namespace`]: a database and a prefix, which together define the keys a client can access;
//! - [`internal_key`]: keys of the cache's own objects;
//! - [`page_key`]: keys of the pages of origins' objects.

pub(crate) mod database;
pub(crate) mod internal_key;
pub(crate) mod namespace;
pub mod page_key;
pub mod tenant;
