//! Options for clients and for individual puts.

use std::{path::PathBuf, time::Duration};

use infinicache_engine::{Condition, Expiry, WriteOptions};
use infinicache_remote::{Login, ProxyOptions};

use crate::metadata::Version;

/// Maximum time to live in milliseconds. Leaves headroom because Redis stores the expiry time as a
/// signed Unix timestamp.
const MAX_TTL_MS: u64 = i64::MAX as u64 / 2;

/// Options for connecting a [`Client`](crate::Client).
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
    pub(crate) failover_wait: Duration,
    pub(crate) authorities: Option<PathBuf>,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            proxy: ProxyOptions::default(),
            budget: 256 << 20,
            failover_wait: Duration::from_secs(10),
            authorities: None,
        }
    }
}

impl ClientOptions {
    /// Sets how long an operation may make no progress before it fails. Defaults to 60 seconds.
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.proxy.deadline = deadline;
        self
    }

    /// Sets how long an operation waits for the next leader when the current one fails. Defaults to
    /// 10 s, as in a front. The [`deadline`](Self::deadline) is the maximum.
    ///
    /// With zero, operations fail immediately, and the client uses only the configured addresses.
    #[must_use]
    pub fn failover_wait(mut self, wait: Duration) -> Self {
        self.failover_wait = wait;
        self
    }

    /// Sets the maximum number of bytes buffered by all operations combined. Defaults to 256 MiB.
    ///
    /// Complete values, such as those passed to `put` or returned by `get`, do not count.
    #[must_use]
    pub fn budget(mut self, bytes: usize) -> Self {
        self.budget = bytes.max(1);
        self
    }

    /// Sets the maximum number of concurrent requests to each proxy. Each uses its own connection.
    /// Defaults to 16.
    #[must_use]
    pub fn connections(mut self, connections: usize) -> Self {
        self.proxy.connections = connections.max(1);
        self
    }

    /// Sets the number of data connections to each proxy. Defaults to 2.
    #[must_use]
    pub fn links(mut self, links: usize) -> Self {
        self.proxy.links = links.max(1);
        self
    }

    /// Sets whether the client exchanges data directly with the nodes that it can reach. Defaults
    /// to `true`.
    ///
    /// The proxy relays the data if this is disabled, and until a direct connection is established.
    /// It also relays if the client connects to it over TLS and the cache has no `--encrypt-links`.
    #[must_use]
    pub fn direct(mut self, direct: bool) -> Self {
        self.proxy.is_direct = direct;
        self
    }

    /// Sets the password for the proxies. A password in a proxy's URL takes precedence.
    #[must_use]
    pub fn password(mut self, password: impl Into<String>) -> Self {
        self.proxy.login = Some(Login::of_default_user(password.into()));
        self
    }

    /// Sets a PEM file with the CA certificates used to verify proxies that have a `rediss://` URL.
    /// Defaults to the system's trusted certificates.
    #[must_use]
    pub fn authorities(mut self, file: impl Into<PathBuf>) -> Self {
        self.authorities = Some(file.into());
        self
    }
}

/// Options for a put: time to live, condition and size.
///
/// If several conditions are set, the last one applies. If it is not met, the put fails with
/// [`ErrorKind::PreconditionFailed`](crate::ErrorKind::PreconditionFailed).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PutOptions {
    /// Time to live of the value.
    #[deprecated(note = "use the method `ttl`")]
    pub ttl: Option<Duration>,
    /// If true, the value keeps the time to live of the value that it replaces.
    #[deprecated(note = "use the method `keep_ttl`")]
    pub keep_ttl: bool,
    /// Condition that the key must meet.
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
    /// Sets the time to live, counted from when the value is stored. By default it does not expire.
    ///
    /// `ttl` is rounded down to whole milliseconds, with a minimum of one.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Keeps the time to live of the value being replaced. [`ttl`](Self::ttl) takes precedence.
    #[must_use]
    pub fn keep_ttl(mut self) -> Self {
        self.keep_ttl = true;
        self
    }

    /// Stores the value only if the key does not exist.
    #[must_use]
    pub fn if_absent(self) -> Self {
        self.with_condition(Some(Condition::Absent), None)
    }

    /// Stores the value only if the key already exists.
    #[must_use]
    pub fn if_present(self) -> Self {
        self.with_condition(Some(Condition::Present), None)
    }

    /// Stores the value only if the key's current value has this version (compare-and-set).
    ///
    /// A value keeps its version when the cache re-encodes, moves or restores it. If the condition
    /// fails, read the value again before retrying.
    #[must_use]
    pub fn if_version(self, version: Version) -> Self {
        self.with_condition(None, Some(version))
    }

    /// Declares the size in bytes of a value that comes from a reader or stream.
    ///
    /// Exactly this many bytes are read. The cache can then reserve the space up front instead of
    /// incrementally.
    #[must_use]
    pub fn size(mut self, bytes: u64) -> Self {
        self.size = Some(bytes);
        self
    }

    fn with_condition(mut self, condition: Option<Condition>, replaces: Option<Version>) -> Self {
        (self.condition, self.replaces) = (condition, replaces);
        self
    }

    /// Returns the write options for the commit.
    pub(crate) fn write_options(&self) -> WriteOptions {
        let expiry = match self.ttl {
            Some(ttl) => Expiry::After(ttl.as_millis().clamp(1, MAX_TTL_MS.into()) as u64),
            None if self.keep_ttl => Expiry::Keep,
            None => Expiry::Never,
        };
        WriteOptions {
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
    fn ttl_is_clamped_and_overrides_keep_ttl() {
        let options = PutOptions::default().keep_ttl();
        assert_eq!(options.write_options().expiry, Expiry::Keep);
        for (ttl, millis) in [
            (Duration::from_secs(60), 60_000),
            (Duration::ZERO, 1),
            (Duration::MAX, MAX_TTL_MS),
        ] {
            let write_options = options.ttl(ttl).write_options();
            assert_eq!(write_options.expiry, Expiry::After(millis));
        }
    }
}
