//! The environment variables that name a cache.

use std::env;

use super::site::Site;

pub(crate) const SERVERS: &str = "INFINICACHE_SERVERS";
pub(crate) const S3_ENDPOINT: &str = "AWS_ENDPOINT_URL";
pub(crate) const MIRROR_URL: &str = "INFINICACHE_MIRROR_URL";
pub(crate) const HUB_ENDPOINT: &str = "HF_ENDPOINT";

/// The Redis port of `infinicache up`.
const DEFAULT_SERVER: &str = "127.0.0.1:6378";

/// A source of variables: the environment, or a table in tests.
pub(crate) struct Variables<'a>(pub(crate) &'a dyn Fn(&str) -> Option<String>);

impl Variables<'_> {
    pub(crate) const fn of_process() -> Self {
        Self(&|name| env::var(name).ok())
    }

    /// Returns a variable, unless it is blank.
    pub(crate) fn get(&self, name: &str) -> Option<String> {
        Some(self.0(name)?.trim().to_owned()).filter(|value| !value.is_empty())
    }

    /// Returns the addresses of the cache.
    pub(crate) fn servers(&self) -> Vec<String> {
        let list = self.get(SERVERS).or_else(|| self.get(S3_ENDPOINT));
        let addresses = list.as_deref().unwrap_or(DEFAULT_SERVER).split(',');
        let addresses = addresses.filter(|address| !address.trim().is_empty());
        addresses.map(str::to_owned).collect()
    }

    pub(crate) fn ca_file(&self) -> Option<String> {
        self.get("INFINICACHE_CA_FILE")
            .or_else(|| self.get("AWS_CA_BUNDLE"))
    }
}

/// Returns `site` for a message, with the variable that has it.
///
/// The variable is found by its value, so that callers which read the environment themselves need not say so.
pub(crate) fn describe(site: &Site) -> String {
    let is_site = |text: &str| {
        let parsed = Site::of_url(text).or_else(|| Site::parse(text).ok());
        parsed.is_some_and(|parsed| parsed.authority() == site.authority())
    };
    let has_site = |name: &&str| {
        let value = Variables::of_process().get(name);
        value.is_some_and(|value| value.split(',').any(is_site))
    };
    let names = [SERVERS, S3_ENDPOINT, MIRROR_URL, HUB_ENDPOINT];
    match names.into_iter().find(has_site) {
        Some(name) => format!("{site} (from {name})"),
        None => site.to_string(),
    }
}
