//! The description of one origin, and its text form.

pub(crate) mod credentials_file;
pub(crate) mod hosts;
pub(crate) mod options;
pub(crate) mod secrets;
pub(crate) mod template;

use std::{fmt, num::NonZero, path::PathBuf, str::FromStr, time::Duration};

use infinicache_daemon::{parse_duration, units::format_duration};

use crate::{
    config::{
        hosts::HostPattern,
        template::{parse_endpoint, redact_url},
    },
    error::OriginError,
    http::Proxy,
};

const MAX_TIMEOUT: Duration = Duration::from_secs(3600);

/// Everything that a process needs to reach an origin, apart from its own options.
///
/// [`encode`](Self::encode) and [`FromStr`] convert it to and from one line of text. `Display` and
/// `Debug` hide the query of the template.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct OriginConfig {
    /// A URL that contains `{key}`, such as `s3://bucket/blobs/{key}`.
    pub template: String,
    /// The settings.
    pub settings: OriginSettings,
}

/// The settings of one origin. They name files with secrets, and contain none themselves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OriginSettings {
    /// The URL of the object store or the hub, instead of the default one.
    pub endpoint: Option<String>,
    /// The region of an S3 bucket, instead of the one in the environment.
    pub region: Option<String>,
    /// A file with the object store's credentials, instead of those in the environment.
    pub credentials_file: Option<PathBuf>,
    /// Whether requests to the object store are unsigned.
    pub is_anonymous: bool,
    /// A file with a bearer token for the web server.
    pub token_file: Option<PathBuf>,
    /// A file with `Name: value` lines to send to the web server.
    pub headers_file: Option<PathBuf>,
    /// Hosts to which the web server may redirect, in addition to those in the options.
    pub redirect_hosts: Vec<HostPattern>,
    /// Overrides the HTTP proxy in the options.
    pub proxy: Option<Proxy>,
    /// Overrides the limit on concurrent requests in the options.
    pub concurrency: Option<NonZero<u16>>,
    /// Overrides the timeout in the options.
    pub timeout: Option<Duration>,
}

impl OriginSettings {
    /// Applies `name=value` from a policy. Each `origin-redirect-host` adds to the list.
    ///
    /// # Errors
    ///
    /// Fails if the name is unknown or the value is invalid. The error contains neither.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), OriginError> {
        let invalid = |message: &str| Err(OriginError::config(message));
        if value.is_empty() || value.contains(char::is_whitespace) {
            return invalid("expected a value without spaces: write a space in a path as %20");
        }
        match name {
            "origin-endpoint" => {
                // An origin's cached objects are found by this text, so a valid URL stays as it is.
                let url = parse_endpoint(value)?;
                let has_scheme = value.contains("://");
                self.endpoint = Some(if has_scheme { value.to_owned() } else { url });
            }
            "origin-region" => {
                let is_allowed = |it: u8| it.is_ascii_alphanumeric() || b"-_".contains(&it);
                if !value.bytes().all(is_allowed) {
                    return invalid("expected a region such as eu-west-1");
                }
                self.region = Some(value.to_owned());
            }
            "origin-credentials-file" => self.credentials_file = Some(value.into()),
            "origin-anonymous" => match &*value.to_ascii_lowercase() {
                "true" | "yes" => self.is_anonymous = true,
                "false" | "no" => self.is_anonymous = false,
                _ => return invalid("expected true or false"),
            },
            "origin-token-file" => self.token_file = Some(value.into()),
            "origin-headers-file" => self.headers_file = Some(value.into()),
            "origin-redirect-host" => {
                for host in value.split(',') {
                    self.redirect_hosts.push(host.parse()?);
                }
            }
            "origin-proxy" if value.contains('@') => {
                return invalid(
                    "the URL must not contain credentials: use INFINICACHE_ORIGIN_PROXY instead",
                );
            }
            "origin-proxy" => self.proxy = Some(value.parse()?),
            "origin-concurrency" => match value.parse() {
                Ok(limit) => self.concurrency = Some(limit),
                Err(_) => return invalid("expected a number from 1 to 65535"),
            },
            "origin-timeout" => self.timeout = Some(parse_timeout(value)?),
            _ => {
                return invalid(
                    "unknown setting: expected origin-endpoint, origin-region, \
                     origin-credentials-file, origin-anonymous, origin-token-file, \
                     origin-headers-file, origin-redirect-host, origin-proxy, origin-concurrency \
                     or origin-timeout",
                );
            }
        }
        Ok(())
    }
}

pub(crate) fn parse_timeout(text: &str) -> Result<Duration, OriginError> {
    let timeout = parse_duration(text).ok();
    let timeout = timeout.filter(|it| !it.is_zero() && *it <= MAX_TIMEOUT);
    timeout.ok_or_else(|| OriginError::config("expected a duration from 1ms to 1h, such as 30s"))
}

/// Formats each setting that is set as ` name=value`, with the leading space.
impl fmt::Display for OriginSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = |it: &Option<PathBuf>| it.as_ref().map(|it| it.display().to_string());
        let settings = [
            ("endpoint", self.endpoint.clone()),
            ("region", self.region.clone()),
            ("credentials-file", path(&self.credentials_file)),
            ("anonymous", self.is_anonymous.then(|| "true".to_owned())),
            ("token-file", path(&self.token_file)),
            ("headers-file", path(&self.headers_file)),
            ("proxy", self.proxy.as_ref().map(ToString::to_string)),
            ("concurrency", self.concurrency.map(|it| it.to_string())),
            ("timeout", self.timeout.map(format_duration)),
        ];
        let hosts = self.redirect_hosts.iter();
        let hosts = hosts.map(|it| ("redirect-host", Some(it.to_string())));
        let all = settings.into_iter().chain(hosts);
        all.filter_map(|(name, value)| Some((name, value?)))
            .try_for_each(|(name, value)| write!(f, " origin-{name}={value}"))
    }
}

impl OriginConfig {
    /// Returns the configuration of `template` with default settings.
    pub fn new(template: impl Into<String>) -> Self {
        Self {
            template: template.into(),
            settings: OriginSettings::default(),
        }
    }

    /// Returns the text that [`FromStr`] parses. Do not log it: a query may contain a signature.
    pub fn encode(&self) -> String {
        format!("{}{}", self.template, self.settings)
    }
}

/// Parses a template followed by settings, separated by white space.
impl FromStr for OriginConfig {
    type Err = OriginError;

    fn from_str(text: &str) -> Result<Self, OriginError> {
        let mut words = text.split_whitespace();
        let mut config = Self::new(words.next().unwrap_or_default());
        for word in words {
            let (name, value) = word.split_once('=').unwrap_or((word, ""));
            config.settings.set(name, value)?;
        }
        Ok(config)
    }
}

impl fmt::Display for OriginConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", redact_url(&self.template), self.settings)
    }
}

impl fmt::Debug for OriginConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_round_trips() {
        let text = "http://h/{key}?sig=hidden origin-endpoint=http://e:9000 origin-region=eu-1 \
            origin-credentials-file=/c origin-anonymous=true origin-token-file=/t \
            origin-headers-file=/h origin-proxy=http://p:3128/ origin-concurrency=3 \
            origin-timeout=90s origin-redirect-host=*.a origin-redirect-host=b:1";
        let config: OriginConfig = text.parse().unwrap();
        assert_eq!(config.encode(), text);
        assert!(!format!("{config} {config:?}").contains("hidden"));
    }
}
