//! The rules for the names of buckets.

use std::net::Ipv4Addr;

/// Returns whether `name` can be a bucket's. Unlike in S3, it may be shorter than 3 bytes.
pub(crate) fn is_valid_name(name: &str) -> bool {
    let is_label = |label: &str| {
        let is_allowed = |it: u8| matches!(it, b'a'..=b'z' | b'0'..=b'9' | b'-');
        !label.is_empty() && label.trim_matches('-') == label && label.bytes().all(is_allowed)
    };
    name.len() <= 63 && name.split('.').all(is_label)
}

/// Returns whether S3 would create a bucket with this name.
pub(crate) fn is_valid_new_name(name: &str) -> bool {
    is_valid_name(name) && name.len() >= 3 && name.parse::<Ipv4Addr>().is_err()
}
