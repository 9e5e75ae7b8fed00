//! Options for bucket clients, and for their writes and listings.

use std::{collections::BTreeMap, fmt, path::PathBuf, time::Duration};

use infinicache_hub::WaitObserver;
use infinicache_wire::write_back::ORDER_HEADER;
use tracing::warn;

use super::retry::Retry;
use crate::{
    address::variables::{HUB_ENDPOINT, MIRROR_URL, Variables},
    error::{Error, ErrorKind},
    load::{
        meter::{Meter, Waiting},
        summary::Cause,
    },
};

/// Options for a [`BucketClient`](crate::BucketClient).
#[derive(Clone, Debug)]
#[must_use]
pub struct BucketOptions {
    pub(super) access_key: Option<AccessKey>,
    pub(super) token: Option<Token>,
    pub(crate) authorities: Option<PathBuf>,
    pub(crate) deadline: Duration,
    pub(crate) failover_wait: Duration,
    pub(super) budget: usize,
    pub(super) is_direct: bool,
    pub(super) mirror_url: Option<String>,
    /// `HF_ENDPOINT`, which counts only if it is a mirror.
    pub(super) hub_endpoint: Option<String>,
    /// True if the client reads from a mirror instead of a gateway.
    pub(super) is_for_mirror: bool,
    pub(super) requires_cache: bool,
    pub(super) on_other_server: fn(&str),
    on_rate_limit: WaitObserver,
    /// False if the client must not go where a server sends it.
    pub(crate) follows_servers: bool,
    pub(super) node_port: Option<u16>,
    pub(crate) cache_name: Option<String>,
    meter: Option<Meter>,
}

/// An S3 access key. `Debug` omits its secret.
#[derive(Clone)]
pub(super) struct AccessKey {
    pub(super) id: String,
    pub(super) secret: String,
}

impl fmt::Debug for AccessKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.id.fmt(f)
    }
}

/// A hub's token, which `Debug` omits.
#[derive(Clone)]
pub(super) struct Token(pub(super) String);

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token")
    }
}

impl Default for BucketOptions {
    fn default() -> Self {
        Self {
            access_key: None,
            token: None,
            authorities: None,
            deadline: Duration::from_secs(60),
            failover_wait: Duration::from_secs(10),
            budget: 256 << 20,
            is_direct: true,
            mirror_url: None,
            hub_endpoint: None,
            is_for_mirror: false,
            requires_cache: false,
            on_other_server: |message| warn!(event = "not_a_cache", "{message}"),
            on_rate_limit: WaitObserver::new(|message, _| {
                warn!(event = "rate_limited", "{message}");
            }),
            follows_servers: true,
            node_port: None,
            cache_name: None,
            meter: None,
        }
    }
}

impl BucketOptions {
    /// Returns the options in the environment. See [`BucketClient::from_env`](crate::BucketClient::from_env).
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::InvalidInput`] if only half of the access key is set.
    pub fn from_env() -> Result<Self, Error> {
        Self::from_variables(&Variables::of_process())
    }

    pub(super) fn from_variables(variables: &Variables<'_>) -> Result<Self, Error> {
        let options = Self::keyless(variables);
        // Halves from different pairs never mix.
        for prefix in ["INFINICACHE", "AWS"] {
            let id = variables.get(&format!("{prefix}_ACCESS_KEY_ID"));
            let secret = variables.get(&format!("{prefix}_SECRET_ACCESS_KEY"));
            match (id, secret) {
                (Some(id), Some(secret)) => return Ok(options.access_key(id, secret)),
                (None, None) => {}
                _ => {
                    let text = format!(
                        "set both {prefix}_ACCESS_KEY_ID and {prefix}_SECRET_ACCESS_KEY, or neither"
                    );
                    return Err(Error::new(ErrorKind::InvalidInput, text));
                }
            }
        }
        Ok(options)
    }

    /// Like [`Self::from_env`], but without the access key, which a mirror does not need.
    pub fn anonymous_from_env() -> Self {
        Self::keyless(&Variables::of_process())
    }

    fn keyless(variables: &Variables<'_>) -> Self {
        Self {
            authorities: variables.ca_file().map(Into::into),
            mirror_url: variables.get(MIRROR_URL),
            hub_endpoint: variables.get(HUB_ENDPOINT),
            ..Self::default()
        }
    }

    /// Signs requests with an S3 access key. Without one, they are anonymous.
    pub fn access_key(mut self, id: impl Into<String>, secret: impl Into<String>) -> Self {
        self.access_key = Some(AccessKey {
            id: id.into(),
            secret: secret.into(),
        });
        self
    }

    /// Sends a hub's token instead of a signature. With the URL of a mirror as its address, a client reads a
    /// model's files as the keys `NAME/resolve/COMMIT/FILE` of the bucket `OWNER`.
    pub fn bearer_token(mut self, token: impl Into<String>) -> Self {
        self.token = Some(Token(token.into()));
        self
    }

    /// Trusts the CA certificates in a PEM file instead of the system's.
    pub fn authorities(mut self, file: impl Into<PathBuf>) -> Self {
        self.authorities = Some(file.into());
        self
    }

    /// Sets how long a request may make no progress before it fails. Defaults to 60 seconds.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    /// Sets how long a request is retried after its first failure. Defaults to 10 seconds.
    pub fn failover_wait(mut self, wait: Duration) -> Self {
        self.failover_wait = wait;
        self
    }

    /// Sets the memory limit for bytes in transit to and from the nodes. Defaults to 256 MiB.
    pub fn budget(mut self, bytes: usize) -> Self {
        self.budget = bytes.max(1);
        self
    }

    /// Sets whether to connect to the nodes. With `false`, all bytes pass through the gateway.
    pub fn direct(mut self, direct: bool) -> Self {
        self.is_direct = direct;
        self
    }

    /// Sets the URL of the mirror, instead of [finding it](crate::BucketClient::mirror_url).
    pub fn mirror_url(mut self, url: impl Into<String>) -> Self {
        self.mirror_url = Some(url.into());
        self
    }

    /// Makes the client check that each address belongs to an infinicache before it sends the first request there.
    /// Requests to another server then fail with [`ErrorKind::InvalidInput`].
    pub fn require_cache(mut self) -> Self {
        self.requires_cache = true;
        self
    }

    /// Makes the client follow no redirect to another server, and look for no other port. Its addresses must then be
    /// the URLs of the right ports. This suits a program that uses a cache on behalf of someone it does not trust.
    pub fn only_given_addresses(mut self) -> Self {
        self.follows_servers = false;
        self
    }

    /// Makes the client read only from nodes that listen on `port`, whichever addresses the cache names.
    pub fn node_port(mut self, port: u16) -> Self {
        self.node_port = Some(port);
        self
    }

    /// Names the operator's `Cache` that every request is meant for, as `NAMESPACE/NAME`. Any other cache refuses
    /// them, unless it runs release 0.4 or an older one.
    pub fn cache_name(mut self, name: impl Into<String>) -> Self {
        self.cache_name = Some(name.into());
        self
    }

    /// Sets the function that gets a message, once, if responses come from a server that is no infinicache. It must
    /// not block. By default, the message is a `tracing` warning.
    pub fn on_other_server(mut self, warn: fn(&str)) -> Self {
        self.on_other_server = warn;
        self
    }

    /// Sets the function that gets a message and the duration when reads begin to wait for the end of a hub's rate
    /// limit. Each read waits for up to 15 minutes. The function must not block. By default, the message is a
    /// `tracing` warning.
    pub fn on_rate_limit(
        mut self,
        report: impl Fn(&str, Duration) + Send + Sync + 'static,
    ) -> Self {
        self.on_rate_limit = WaitObserver::new(report);
        self
    }

    /// Makes `meter` record the client's reads, including those of its mirror.
    pub fn meter(mut self, meter: &Meter) -> Self {
        self.meter = Some(meter.clone());
        self
    }

    /// Begins a wait for `cause`, which the meter records if there is one.
    pub(crate) fn wait_for(&self, cause: Cause) -> Waiting {
        Waiting::begin(self.meter.as_ref(), cause)
    }

    /// Returns the retries of a new request.
    pub(crate) fn retry(&self) -> Retry {
        Retry::new(self.failover_wait).waiting_for_limits(&self.on_rate_limit)
    }

    /// Returns the options for the same cache's mirror, which must not get the access key.
    pub(super) fn for_mirror(&self, token: Option<&str>) -> Self {
        Self {
            access_key: None,
            is_for_mirror: true,
            requires_cache: false,
            token: token.map(|token| Token(token.to_owned())),
            ..self.clone()
        }
    }
}

/// Options for writing an object.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct ObjectOptions {
    /// The headers for the request that starts the write.
    pub(super) headers: BTreeMap<String, String>,
    /// The headers for the request that makes the object visible.
    pub(super) conditions: BTreeMap<String, String>,
}

impl ObjectOptions {
    /// Stores the object only if its key does not exist.
    pub fn if_absent(mut self) -> Self {
        self.conditions.insert("if-none-match".into(), "*".into());
        self
    }

    /// Stores the object only if it replaces one that has `etag`.
    pub fn if_match(mut self, etag: impl Into<String>) -> Self {
        self.conditions.insert("if-match".into(), etag.into());
        self
    }

    /// Sets the object's media type.
    pub fn content_type(mut self, content_type: impl Into<String>) -> Self {
        self.headers
            .insert("content-type".into(), content_type.into());
        self
    }

    /// Adds user metadata. As in S3, `name` is stored in lower case.
    pub fn metadata(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        let name = format!("x-amz-meta-{}", name.into().to_ascii_lowercase());
        self.headers.insert(name, value.into());
        self
    }

    /// Lets a write-back bucket flush this write in any order relative to other such writes, as for the data
    /// files of a checkpoint. It keeps its order relative to all other changes, and to those of its own key.
    pub fn unordered(mut self) -> Self {
        self.conditions.insert(ORDER_HEADER.into(), "any".into());
        self
    }

    /// Makes a write to a write-back bucket return only once the origin has the object. It first
    /// waits for all earlier writes, which counts toward the [deadline](BucketOptions::deadline).
    pub fn write_through(mut self) -> Self {
        for headers in [&mut self.headers, &mut self.conditions] {
            headers.insert("x-infinicache-write".into(), "through".into());
        }
        self
    }
}

/// Options for listing a bucket.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct ListOptions {
    pub(super) parameters: BTreeMap<&'static str, String>,
}

impl ListOptions {
    /// Lists only the keys that start with `prefix`.
    pub fn prefix(self, prefix: impl Into<String>) -> Self {
        self.with("prefix", prefix.into())
    }

    /// Groups the keys that have `delimiter` after the prefix, like the files of a directory.
    pub fn delimiter(self, delimiter: impl Into<String>) -> Self {
        self.with("delimiter", delimiter.into())
    }

    /// Lists only the keys after `key` in byte order.
    pub fn start_after(self, key: impl Into<String>) -> Self {
        self.with("start-after", key.into())
    }

    /// Continues a listing from its [`next_token`](crate::ObjectPage::next_token).
    pub fn token(self, token: impl Into<String>) -> Self {
        self.with("continuation-token", token.into())
    }

    /// Sets the maximum number of objects and prefixes in the page, which is at most 1,000.
    pub fn limit(self, limit: usize) -> Self {
        self.with("max-keys", limit.min(1000).to_string())
    }

    fn with(mut self, name: &'static str, value: String) -> Self {
        self.parameters.insert(name, value);
        self
    }
}
