//! The encoding of keys in the catalog of an infinicache leader. It knows no object and no node.
//!
//! Only this crate tells the kind of a key from its bytes, with the names that gateways share in
//! `wire::hidden_database`. The leader's other crates ask for its [`role`].
//!
//! - [`database`]: numbered databases;
//! - [`tenant`]: tenant prefixes;
//! - [`namespace`]: a database and a prefix, which together define the keys a client can access;
//! - [`internal_key`]: keys of the cache's own objects;
//! - [`page_key`]: keys of the pages of origins' objects;
//! - [`role`]: what the object of a key is for.
#![forbid(unsafe_code)]

pub mod database;
pub mod internal_key;
pub mod namespace;
pub mod page_key;
pub mod role;
pub mod tenant;
