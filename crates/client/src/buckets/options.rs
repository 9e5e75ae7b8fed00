//! Options for bucket clients, and for their writes and listings.

use std::{collections::BTreeMap, fmt, path::PathBuf, time::Duration};

use infinicache_wire::write_back::ORDER_HEADER;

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
        }
    }
}

impl BucketOptions {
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

    /// Returns the options for the same cache's mirror, which must not get the access key.
    pub(crate) fn for_mirror(&self, token: Option<&str>) -> Self {
        Self {
            access_key: None,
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
