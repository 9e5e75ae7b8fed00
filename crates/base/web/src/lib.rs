//! The conventions that hubs, registries and other web servers share. This crate opens no connections.
//!
//! - [`headers`]: lists with parameters, and the link to the next page;
//! - [`rate_limit`]: how long a server wants its client to wait;
//! - [`json`]: documents that are read in place;
//! - [`link`]: signed links to download hosts.
#![forbid(unsafe_code)]

use std::{env, path::PathBuf};

pub mod headers;
pub mod json;
pub mod link;
pub mod rate_limit;

/// Returns the file of CA certificates that the environment names for Python's `requests` or for curl. Clients trust it
/// besides the system's certificates, which `SSL_CERT_FILE` and `SSL_CERT_DIR` replace.
pub fn ca_bundle() -> Option<PathBuf> {
    let variable = |name| env::var_os(name).filter(|file| !file.is_empty());
    let file = variable("REQUESTS_CA_BUNDLE").or_else(|| variable("CURL_CA_BUNDLE"));
    file.map(PathBuf::from)
}
