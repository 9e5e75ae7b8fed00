//! Finds out which keys have an origin. The cache's own listing has only the cached ones of those.

use anyhow::Result;
use infinicache_daemon::ByteSize;
use infinicache_engine::Error;
use infinicache_remote::ProxySet;

use crate::connect::Servers;

/// Where the keys of a policy come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// Clients write them.
    Cache,
    /// An origin that has a listing.
    Store,
    /// An origin that has none.
    WebServer,
}

#[derive(Debug)]
struct Policy {
    prefix: Vec<u8>,
    source: Source,
    quota: Option<ByteSize>,
}

/// The policies of one database, in matching order.
#[derive(Debug, Default)]
pub struct Origins {
    policies: Vec<Policy>,
    is_known: bool,
}

impl Origins {
    /// Returns the policies of the first cache. Tenants and users without `INFO` get none.
    ///
    /// # Errors
    ///
    /// If the cache does not respond.
    pub async fn load(servers: &Servers, proxies: &ProxySet) -> Result<Self> {
        match proxies.info("tiers").await {
            Ok(replies) => Ok(Self::parse(&replies[0].1, servers.first_database())),
            Err(Error::Refused(_)) => Ok(Self::default()),
            Err(error) => Err(error.into()),
        }
    }

    /// Parses the section `tiers` of `INFO`.
    pub fn parse(info: &str, database: u32) -> Self {
        let policy = |line: &str| {
            let (_, fields) = line.strip_prefix("policy")?.split_once(":keys=")?;
            let mut fields = fields.split(',');
            let prefix = fields.next()?.strip_suffix('*')?.replace("%2C", ",");
            let setting = |name| fields.clone().find_map(|field| field.strip_prefix(name));
            let source = match setting("origin=") {
                None => Source::Cache,
                Some(url) if url.to_ascii_lowercase().starts_with("http") => Source::WebServer,
                Some(_) => Source::Store,
            };
            let applies = setting("db=").is_none_or(|number| number.parse() == Ok(database));
            applies.then(|| Policy {
                prefix: prefix.into_bytes(),
                source,
                quota: setting("quota=").and_then(|size| size.parse().ok()),
            })
        };
        Self {
            policies: info.lines().filter_map(policy).collect(),
            is_known: true,
        }
    }

    /// Returns whether the cache has shown its policies. If not, no key seems to have an origin.
    pub fn is_known(&self) -> bool {
        self.is_known
    }

    fn find(&self, key: &[u8]) -> Option<&Policy> {
        self.policies.iter().find(|it| key.starts_with(&it.prefix))
    }

    /// Returns whether `key` is known to have an origin.
    pub fn has_origin(&self, key: &[u8]) -> bool {
        self.policy_of(key).1 != Source::Cache
    }

    /// Returns the quota that applies to all keys that start with `prefix`.
    pub fn quota_of(&self, prefix: &[u8]) -> Option<ByteSize> {
        let is_below =
            |it: &Policy| it.prefix.len() > prefix.len() && it.prefix.starts_with(prefix);
        if self.policies.iter().any(is_below) {
            return None;
        }
        self.find(prefix)?.quota
    }

    /// Returns the prefix of the policy that applies to `key`, and its source.
    pub fn policy_of(&self, key: &[u8]) -> (&[u8], Source) {
        let policy = self.find(key);
        policy.map_or((&[], Source::Cache), |it| (&it.prefix, it.source))
    }

    /// Returns those of `prefix` and the prefixes of policies below it that have an origin.
    pub fn within<'a>(&'a self, prefix: &'a [u8]) -> Vec<&'a [u8]> {
        let starts = self.policies.iter().map(|policy| &policy.prefix[..]);
        let mut parts = Vec::from_iter(starts.chain([prefix]));
        parts.retain(|part| part.starts_with(prefix) && self.has_origin(part));
        parts.sort_unstable();
        parts.dedup();
        parts
    }
}
