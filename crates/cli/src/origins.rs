//! Finds out which keys have an origin. The cache's own listing has only the cached ones of those.

use anyhow::Result;
use infinicache_engine::Error;
use infinicache_remote::ProxySet;

use crate::{connect::Servers, exit, key::Key};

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

/// The prefixes of one database's policies, in matching order.
#[derive(Debug, Default)]
pub struct Origins(Vec<(Vec<u8>, Source)>);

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

    fn parse(info: &str, database: u32) -> Self {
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
            applies.then(|| (prefix.into_bytes(), source))
        };
        Self(info.lines().filter_map(policy).collect())
    }

    /// Returns the prefix of the policy that applies to `key`, and its source.
    pub fn policy_of(&self, key: &[u8]) -> (&[u8], Source) {
        let policy = self.0.iter().find(|(prefix, _)| key.starts_with(prefix));
        policy.map_or((&[], Source::Cache), |(prefix, source)| (prefix, *source))
    }

    /// Returns those of `prefix` and the prefixes of policies below it that have an origin.
    pub fn within<'a>(&'a self, prefix: &'a [u8]) -> Vec<&'a [u8]> {
        let mut parts = Vec::from_iter(self.0.iter().map(|(start, _)| &start[..]).chain([prefix]));
        parts.retain(|part| part.starts_with(prefix) && self.policy_of(part).1 != Source::Cache);
        parts.sort_unstable();
        parts.dedup();
        parts
    }
}

/// Prints `consequence` to standard error if keys under `prefix` are known to have an origin.
pub async fn warn_of_origin(servers: &Servers, prefix: &Key, consequence: &str) {
    if let Ok(proxies) = servers.proxies().await
        && let Ok(origins) = Origins::load(servers, &proxies).await
        && let Some(part) = origins.within(prefix.as_ref()).first()
    {
        exit::notice(format_args!(
            "{} has an origin: {consequence}",
            Key::from_bytes(*part)
        ));
    }
}
