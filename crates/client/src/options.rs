//! How a client behaves, and how one value is put.

use std::{path::PathBuf, time::Duration};

use infinicache_engine::{Condition, Expiry, Terms};
use infinicache_remote::{Login, ProxyOptions};

use crate::metadata::Version;

/// The longest time to live, in milliseconds: Redis counts times since 1970 in a signed number.
const LONGEST_TTL: u64 = i64::MAX as u64 / 2;

/// How a [`Client`](crate::Client) behaves.
///
/// ```
/// # infinicache_local::run(async |address| {
/// use std::time::Duration;
/// use infinicache_client::ClientOptions;
///
/// let client = ClientOptions::default()
///     .deadline(Duration::from_secs(10))
///     .connect([address])
///     .await?;
/// # client.put("key", "value").await?;
/// # Ok::<_, infinicache_client::Error>(()) }).unwrap();
/// ```
#[derive(Clone, Debug)]
pub struct ClientOptions {
    pub(crate) proxy: ProxyOptions,
    pub(crate) budget: usize,
    pub(crate) authorities: Option<PathBuf>,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            proxy: ProxyOptions::default(),
            budget: 256 << 20,
            authorities: None,
        }
    }
}

impl ClientOptions {
    /// How long an operation may make no progress before it fails. 60 seconds unless told.
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.proxy.deadline = deadline;
        self
    }

    /// How many bytes may be buffered at once, by all operations together. 256 MiB unless told.
    ///
    /// What an operation is given or gives whole is not counted.
    #[must_use]
    pub fn budget(mut self, bytes: usize) -> Self {
        self.budget = bytes.max(1);
        self
    }

    /// How many requests may be under way to each proxy at once, each on a
    /// connection of its own. 16 unless told.
    #[must_use]
    pub fn connections(mut self, connections: usize) -> Self {
        self.proxy.connections = connections.max(1);
        self
    }

    /// How many connections carry data to and from each proxy. 2 unless told.
    #[must_use]
    pub fn links(mut self, links: usize) -> Self {
        self.proxy.links = links.max(1);
        self
    }

    /// Whether data goes straight between client and nodes where they can reach each other.
    /// Otherwise, and until they do, the proxy relays it. It does unless told, or the proxy is
    /// reached under TLS, which nodes do not speak.
    #[must_use]
    pub fn direct(mut self, direct: bool) -> Self {
        self.proxy.is_direct = direct;
        self
    }

    /// The password of the proxies, if they need one. That of a proxy's own URL goes first.
    #[must_use]
    pub fn password(mut self, password: impl Into<String>) -> Self {
        self.proxy.login = Some(Login::of_default_user(password.into()));
        self
    }

    /// A file with the certificates of the authorities that sign those of proxies whose address is
    /// a `rediss://` URL, in the PEM format. Those that the system trusts unless told.
    #[must_use]
    pub fn authorities(mut self, file: impl Into<PathBuf>) -> Self {
        self.authorities = Some(file.into());
        self
    }
}

/// How a value is put: for how long, and under which condition.
///
/// Of several conditions the last one counts. If it does not hold, the put fails with
/// [`ErrorKind::PreconditionFailed`](crate::ErrorKind::PreconditionFailed).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PutOptions {
    /// How long the value lives.
    #[deprecated(note = "use the method `ttl`")]
    pub ttl: Option<Duration>,
    /// Whether the value takes over the time to live of the one it replaces.
    #[deprecated(note = "use the method `keep_ttl`")]
    pub keep_ttl: bool,
    /// What must hold of the key.
    #[deprecated(note = "use `if_absent` or `if_present`")]
    pub condition: Option<Condition>,
    // `PutOptions { ttl, ..Default::default() }` compiles only if all fields are public.
    #[doc(hidden)]
    pub size: Option<u64>,
    #[doc(hidden)]
    pub replaces: Option<Version>,
}

#[expect(deprecated, reason = "the fields are deprecated only for applications")]
impl PutOptions {
    /// The value lives for so long from when it is stored, and for ever unless told. Counted in
    /// milliseconds, at least one.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// The value takes over the time to live of the one it replaces. A [`ttl`](Self::ttl) goes first.
    #[must_use]
    pub fn keep_ttl(mut self) -> Self {
        self.keep_ttl = true;
        self
    }

    /// The value is stored only if the key has none.
    #[must_use]
    pub fn if_absent(self) -> Self {
        self.only(Some(Condition::Absent), None)
    }

    /// The value is stored only if the key has one.
    #[must_use]
    pub fn if_present(self) -> Self {
        self.only(Some(Condition::Present), None)
    }

    /// The value is stored only in the place of this version: compare and set.
    ///
    /// The cache may write a value anew by itself, though seldom, and it has another version then.
    /// So after a refusal the caller reads the value again before anything else.
    #[must_use]
    pub fn if_version(self, version: Version) -> Self {
        self.only(None, Some(version))
    }

    /// How long the value of a reader or a stream is, if that is known.
    ///
    /// Exactly so many bytes are read then. It spares the cache from making room as they come.
    #[must_use]
    pub fn size(mut self, bytes: u64) -> Self {
        self.size = Some(bytes);
        self
    }

    fn only(mut self, condition: Option<Condition>, replaces: Option<Version>) -> Self {
        (self.condition, self.replaces) = (condition, replaces);
        self
    }

    /// The terms of a commit.
    pub(crate) fn terms(&self) -> Terms {
        let expiry = match self.ttl {
            Some(ttl) => Expiry::After(ttl.as_millis().clamp(1, LONGEST_TTL.into()) as u64),
            None if self.keep_ttl => Expiry::Keep,
            None => Expiry::Never,
        };
        Terms {
            condition: self.condition,
            replaces: self.replaces.map(Version::to_wire),
            expiry,
            previous: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ttl_counts_from_the_commit_and_goes_before_keeping_the_old_one() {
        let options = PutOptions::default().keep_ttl();
        assert_eq!(options.terms().expiry, Expiry::Keep);
        for (ttl, millis) in [
            (Duration::from_secs(60), 60_000),
            (Duration::ZERO, 1),
            (Duration::MAX, LONGEST_TTL),
        ] {
            let terms = options.ttl(ttl).terms();
            assert_eq!(terms.expiry, Expiry::After(millis));
        }
    }
}
