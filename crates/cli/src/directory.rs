//! Transfers of whole directories, one key per file.
//!
//! - [`upload`], and [`source`], which finds the files;
//! - [`download`], [`files`], which finds the keys, and [`target`], the directory that no key can escape;
//! - [`batch`]: runs the transfers concurrently and collects their failures.

pub mod batch;
pub mod download;
pub mod files;
pub mod source;
pub mod target;
pub mod upload;
