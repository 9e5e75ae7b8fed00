//! The categories that commands are in, as Redis has them.

/// The categories of a command, a bit each.
pub(super) type Categories = u32;

pub(super) const KEYSPACE: Categories = 1 << 0;
pub(super) const READ: Categories = 1 << 1;
pub(super) const WRITE: Categories = 1 << 2;
pub(super) const SET: Categories = 1 << 3;
pub(super) const SORTEDSET: Categories = 1 << 4;
pub(super) const LIST: Categories = 1 << 5;
pub(super) const HASH: Categories = 1 << 6;
pub(super) const STRING: Categories = 1 << 7;
pub(super) const BITMAP: Categories = 1 << 8;
pub(super) const HYPERLOGLOG: Categories = 1 << 9;
pub(super) const GEO: Categories = 1 << 10;
pub(super) const STREAM: Categories = 1 << 11;
pub(super) const PUBSUB: Categories = 1 << 12;
pub(super) const ADMIN: Categories = 1 << 13;
pub(super) const FAST: Categories = 1 << 14;
pub(super) const SLOW: Categories = 1 << 15;
pub(super) const BLOCKING: Categories = 1 << 16;
pub(super) const DANGEROUS: Categories = 1 << 17;
pub(super) const CONNECTION: Categories = 1 << 18;
pub(super) const TRANSACTION: Categories = 1 << 19;
pub(super) const SCRIPTING: Categories = 1 << 20;

/// Their names, by the number of their bit.
pub(crate) const NAMES: [&str; 21] = [
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
];

/// The category of a name in any case.
pub(super) fn find(name: &[u8]) -> Option<Categories> {
    let mut names = NAMES.iter();
    let at = names.position(|each| each.as_bytes().eq_ignore_ascii_case(name))?;
    Some(1 << at)
}
