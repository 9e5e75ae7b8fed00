//! The databases that Redis clients cannot see.

/// The key in [`HiddenDatabase::Uploads`] of the [list of pins](crate::pins).
pub const PINS_KEY: &str = ".pins";

/// What follows a bucket's name and slash in [`HiddenDatabase::Uploads`], in the key of bytes that
/// were written to its origin and are about to become the cached object.
pub const STAGED: &str = "staged/";

/// Returns whether a key in [`HiddenDatabase::Uploads`] has [`STAGED`] bytes.
pub fn is_staged(key: &[u8]) -> bool {
    is_in(STAGED, key)
}

/// Like [`STAGED`], for the pieces of a large put.
pub const SEGMENTS: &str = "segments/";

/// The name of the empty value beside the [`SEGMENTS`] of a put that is in progress.
pub const SEGMENTS_RECORD: &str = "record";

/// Returns whether a key in [`HiddenDatabase::Uploads`] is among the [`SEGMENTS`].
pub fn is_segment(key: &[u8]) -> bool {
    is_in(SEGMENTS, key)
}

fn is_in(directory: &str, key: &[u8]) -> bool {
    let slash = key.iter().position(|it| *it == b'/');
    slash
        .is_some_and(|at| !key.starts_with(b".") && key[at + 1..].starts_with(directory.as_bytes()))
}

/// A database that only `IC.SELECT` gives access to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum HiddenDatabase {
    /// The state of the S3 gateway. Requires the pool secret or a user with all keys.
    Uploads,
    /// The objects of mirrors. Requires the pool secret.
    Mirrors,
}

impl HiddenDatabase {
    /// All hidden databases. Stored keys depend on the order.
    pub const ALL: [Self; 2] = [Self::Uploads, Self::Mirrors];

    /// Returns the argument of `IC.SELECT`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Uploads => "UPLOADS",
            Self::Mirrors => "MIRRORS",
        }
    }

    /// Looks up a database by name, ignoring case.
    pub fn named(name: &[u8]) -> Option<Self> {
        let is = |it: &Self| name.eq_ignore_ascii_case(it.name().as_bytes());
        Self::ALL.into_iter().find(is)
    }
}
