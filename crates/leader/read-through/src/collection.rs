//! The sets of keys whose usage is reported separately.

pub(crate) mod metrics;

use infinicache_objects::Database;

/// A configured bucket or mirror.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Collection {
    /// The keys of database 0 that start with this name and a slash.
    Bucket(String),
    /// The hidden keys of the upstream with this host and port.
    Mirror(String),
}

impl Collection {
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Bucket(_) => "bucket",
            Self::Mirror(_) => "mirror",
        }
    }

    pub(crate) fn name(&self) -> &str {
        let (Self::Bucket(name) | Self::Mirror(name)) = self;
        name
    }

    /// Returns whether a stored key belongs to it. Pages and unfinished uploads do.
    pub(crate) fn contains(&self, stored: &[u8]) -> bool {
        let key = Database::key(stored);
        let key = match (self, Database::of(stored)) {
            (Self::Bucket(_), Database::UPLOADS) => Some(key),
            (Self::Bucket(_), database) if database == Database::default() => Some(key),
            (Self::Mirror(_), Database::MIRRORS) => key.strip_prefix(b"mirror/"),
            _ => None,
        };
        let rest = key.and_then(|it| it.strip_prefix(self.name().as_bytes()));
        rest.is_some_and(|it| it.starts_with(b"/"))
    }
}
