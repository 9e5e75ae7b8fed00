//! Policies: settings by database and key prefix.
//!
//! ```text
//! # keys      settings
//! *           backup-after=30s
//! layers/*    origin=s3://registry/blobs/{key} ttl=24h
//! scratch/*   db=3 backup-after=never park-after=never
//! ```
//!
//! Only the line with the longest matching prefix applies to a key. On a tie, the line that names
//! the key's database wins. `quota`, `evict` and `until` are exceptions: they cover all keys with their
//! prefix.
//!
//! [`job`] adds policies with an end time, and [`kept`] limits what policies and pins keep from eviction.
#![forbid(unsafe_code)]

pub mod job;
pub mod kept;
mod settings;
mod syntax;

pub use self::settings::{CodeChoice, KeyPolicy, format_delay};
pub use self::syntax::{PolicyLine, parse, parse_delay, parse_lines, parse_unit_min};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_prefix_wins_then_database() {
        let table =
            parse("# all\n* ttl=1m\n\na/* ttl=2\na/* db=3 park-after=never\na/b* ttl=5ms").unwrap();
        let of = |db, key: &str| {
            table
                .iter()
                .find(|it| it.covers(db, key.as_bytes()))
                .unwrap()
                .to_string()
        };
        assert_eq!(of(0, "a"), "* ttl=60s");
        assert_eq!(of(0, "a/"), "a/* ttl=2s");
        assert_eq!(of(3, "a/c"), "a/* db=3 park-after=never");
        assert_eq!(of(3, "a/b"), "a/b* ttl=5ms");
    }
}
