//! The kinds of origins.

/// The kind of an origin, which determines how far its responses are trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Web,
    Hub,
    Store,
    Directory,
}

impl Kind {
    /// Returns whether this crate makes the ETags, so that they are known to follow the bytes.
    pub(crate) fn has_own_etags(self) -> bool {
        matches!(self, Self::Hub | Self::Directory)
    }
}
