//! The hosts to which an origin may redirect.

use std::{fmt, str::FromStr};

use url::{Host, Url};

use crate::error::OriginError;

/// `HOST` or `*.DOMAIN`, optionally with `:PORT`. Without a port, it matches every port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPattern {
    host: Host,
    /// Whether it matches the subdomains of `host`, at any depth, instead of `host` itself.
    is_wildcard: bool,
    port: Option<u16>,
}

impl HostPattern {
    pub(crate) fn matches(&self, url: &Url) -> bool {
        let has_host = match (&self.host, url.host()) {
            (Host::Domain(domain), Some(Host::Domain(name))) if self.is_wildcard => name
                .strip_suffix(domain.as_str())
                .is_some_and(|it| it.len() > 1 && it.ends_with('.')),
            (host, other) => other.is_some_and(|it| it.to_owned() == *host),
        };
        has_host && (self.port.is_none() || self.port == url.port_or_known_default())
    }

    fn parse(text: &str) -> Option<Self> {
        let (is_wildcard, rest) = text
            .strip_prefix("*.")
            .map_or((false, text), |it| (true, it));
        let (host, port) = match rest.rsplit_once(':') {
            Some((host, port)) if !rest.ends_with(']') => (host, Some(port.parse().ok()?)),
            _ => (rest, None),
        };
        let host = Host::parse(host).ok()?;
        let is_valid = match &host {
            Host::Domain(name) => name.split('.').all(|label| {
                let is_allowed = |it: u8| it.is_ascii_alphanumeric() || b"-_".contains(&it);
                !label.is_empty() && label.bytes().all(is_allowed)
            }),
            Host::Ipv4(_) | Host::Ipv6(_) => !is_wildcard,
        };
        is_valid.then_some(Self {
            host,
            is_wildcard,
            port,
        })
    }
}

impl FromStr for HostPattern {
    type Err = OriginError;

    fn from_str(text: &str) -> Result<Self, OriginError> {
        Self::parse(text.trim()).ok_or_else(|| {
            OriginError::config(
                "expected a host such as cdn.example.com, cdn.example.com:8443 or *.example.com",
            )
        })
    }
}

impl fmt::Display for HostPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let wildcard = if self.is_wildcard { "*." } else { "" };
        write!(f, "{wildcard}{}", self.host)?;
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_whole_labels_and_ports() {
        for (pattern, url, expected) in [
            ("CDN.example", "https://cdn.example:8/", true),
            ("cdn.example", "https://a.cdn.example/", false),
            ("cdn.example", "https://cdn.example.other/", false),
            ("cdn.example:443", "https://cdn.example/", true),
            ("cdn.example:443", "http://cdn.example/", false),
            ("*.cdn.example", "https://a.b.cdn.example/", true),
            ("*.cdn.example", "https://cdn.example/", false),
            ("*.cdn.example", "https://mycdn.example/", false),
            ("[::1]", "http://[::1]:8/", true),
            ("[::1]:9", "http://[::1]:8/", false),
        ] {
            let pattern: HostPattern = pattern.parse().unwrap();
            assert_eq!(pattern.matches(&url.parse().unwrap()), expected, "{url}");
            assert_eq!(pattern.to_string().parse(), Ok(pattern));
        }
        for text in [
            "",
            "*",
            "*.",
            "a*.b",
            "*.127.0.0.1",
            "http://a",
            "a/b",
            "a@b",
        ] {
            assert!(text.parse::<HostPattern>().is_err(), "{text}");
        }
    }
}
