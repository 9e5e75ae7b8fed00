//! Parses the address of any port of a cache.

use std::fmt;

use infinicache_remote::Address;

use crate::error::{Error, ErrorKind};

/// A port, and how to connect to it. It has no credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Site {
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) is_tls: bool,
    /// True if the address says that the port serves HTTP. The server has the last word.
    pub(crate) is_http: bool,
    /// The prefix of an ingress, without a trailing slash. Only a mirror may have one.
    pub(crate) path: String,
}

/// Returns whether `text` starts with `http://` or `https://`.
pub(crate) fn is_http_url(text: &str) -> bool {
    let (scheme, _) = text.trim().split_once("://").unwrap_or_default();
    scheme.eq_ignore_ascii_case("http") || scheme.eq_ignore_ascii_case("https")
}

impl Site {
    /// Parses the URL of an HTTP port, or the address of a Redis port.
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        let site = if is_http_url(text) {
            Self::of_url(text).filter(|site| site.path.is_empty())
        } else {
            let address = Address::try_from(text).map_err(Error::from_engine)?;
            (address.database() == 0).then(|| Self::of_redis(&address))
        };
        // The text may contain a password.
        let expected = "invalid address: expected a host and a port, without a path or a database";
        site.ok_or(Error::new(ErrorKind::InvalidInput, expected))
    }

    /// Parses an `http://` or `https://` URL, which may have a path.
    pub(crate) fn of_url(text: &str) -> Option<Self> {
        let url = text.trim().parse::<http::Uri>().ok()?;
        let is_tls = url.scheme_str()?.eq_ignore_ascii_case("https");
        let host = url.host().filter(|host| !host.is_empty())?;
        let port = match url.authority()?.as_str().strip_prefix(host)? {
            "" if is_tls => 443,
            "" => 80,
            port => port.strip_prefix(':')?.parse().ok()?,
        };
        (is_http_url(text) && url.query().is_none()).then(|| Self {
            host: host.to_owned(),
            port,
            is_tls,
            is_http: true,
            path: url.path().trim_end_matches('/').to_owned(),
        })
    }

    pub(crate) fn of_redis(address: &Address) -> Self {
        let (host, port) = address.as_str().rsplit_once(':').unwrap_or_default();
        Self {
            host: host.to_owned(),
            port: port.parse().unwrap_or_default(),
            is_tls: address.is_tls(),
            is_http: false,
            path: String::new(),
        }
    }

    /// Returns another port of the same host. It keeps TLS, so that no credential is sent with less protection.
    pub(crate) fn sibling(&self, port: u16, is_http: bool) -> Self {
        Self {
            port,
            is_http,
            ..self.clone()
        }
    }

    /// Returns `host:port`.
    pub(crate) fn authority(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }
}

/// Writes a text that parses to the same site.
impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = match (self.is_http, self.is_tls) {
            (true, false) => "http://",
            (true, true) => "https://",
            (false, false) => "",
            (false, true) => "rediss://",
        };
        write!(f, "{scheme}{}:{}{}", self.host, self.port, self.path)
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    #[test]
    fn addresses_parse_without_their_credentials() {
        for (text, expected) in [
            ("HTTPS://cache/\r\n", "https://cache:443"),
            ("http://[::1]:9000", "http://[::1]:9000"),
            (" cache:6378", "cache:6378"),
            ("rediss://me:secret@cache:1", "rediss://cache:1"),
        ] {
            assert_eq!(Site::parse(text).unwrap().to_string(), expected);
        }
        for text in [
            "",
            "http://",
            "http://a:99999",
            "http://a/b",
            "http://a:b@a",
            "redis://a:1/2",
        ] {
            let kind = Site::parse(text).unwrap_err().kind();
            assert_eq!(kind, ErrorKind::InvalidInput, "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn displayed_site_parses_again(text in "(https?://|rediss?://)?[a1:@/é.]{0,8}") {
            if let Ok(site) = Site::parse(&text) {
                prop_assert_eq!(Site::parse(&site.to_string()).unwrap(), site);
            }
        }
    }
}
