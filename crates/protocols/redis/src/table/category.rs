//! Redis's ACL categories.

/// A set of categories, one bit for each.
pub(crate) type Categories = u32;

pub(crate) const KEYSPACE: Categories = 1 << 0;
pub(crate) const READ: Categories = 1 << 1;
pub(crate) const WRITE: Categories = 1 << 2;
pub(crate) const SET: Categories = 1 << 3;
pub(crate) const SORTEDSET: Categories = 1 << 4;
pub(crate) const LIST: Categories = 1 << 5;
pub(crate) const HASH: Categories = 1 << 6;
pub(crate) const STRING: Categories = 1 << 7;
pub(crate) const BITMAP: Categories = 1 << 8;
pub(crate) const HYPERLOGLOG: Categories = 1 << 9;
pub(crate) const GEO: Categories = 1 << 10;
pub(crate) const STREAM: Categories = 1 << 11;
pub(crate) const PUBSUB: Categories = 1 << 12;
pub(crate) const ADMIN: Categories = 1 << 13;
pub(crate) const FAST: Categories = 1 << 14;
pub(crate) const SLOW: Categories = 1 << 15;
pub(crate) const BLOCKING: Categories = 1 << 16;
pub(crate) const DANGEROUS: Categories = 1 << 17;
pub(crate) const CONNECTION: Categories = 1 << 18;
pub(crate) const TRANSACTION: Categories = 1 << 19;
pub(crate) const SCRIPTING: Categories = 1 << 20;

/// The category names, indexed by bit number.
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

/// Looks up a category by its case-insensitive name.
pub(crate) fn find(name: &[u8]) -> Option<Categories> {
    let mut names = NAMES.iter();
    let at = names.position(|each| each.as_bytes().eq_ignore_ascii_case(name))?;
    Some(1 << at)
}

/// Returns the names of `categories`, in the order that Redis lists them.
pub(crate) fn names(categories: Categories) -> impl Iterator<Item = &'static str> {
    let names = NAMES.into_iter().enumerate();
    names.filter_map(move |(bit, name)| (categories & 1 << bit != 0).then_some(name))
}
