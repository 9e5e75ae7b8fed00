//! One address in `--server`.

use std::{
    env, fmt,
    net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpStream},
    sync::OnceLock,
    time::Duration,
};

use infinicache_remote::{Address, ParseAddressError};
use url::Url;

/// The Redis port of `infinicache up`.
pub(super) const DEFAULT_SERVER: SocketAddr =
    SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 6378));

/// The address of any port of a cache. The client library finds the others.
#[derive(Clone, Debug)]
pub(super) enum Server {
    /// `HOST:PORT`, or a Redis URL.
    Redis(Address),
    /// An `http://` or `https://` URL without credentials.
    Http(String),
}

impl Server {
    /// Parses an address. It rejects a bare host name, so that a typo fails before connecting.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let after_host = text.rsplit(']').next().unwrap_or_default();
        if !text.contains("://") && !after_host.contains(':') {
            return Err("expected HOST:PORT, redis://HOST:PORT or http://HOST:PORT".into());
        }
        match text.parse() {
            Ok(address) => Ok(Self::Redis(address)),
            Err(ParseAddressError::Scheme) => Self::parse_url(text),
            Err(error) => Err(error.to_string()),
        }
    }

    fn parse_url(text: &str) -> Result<Self, String> {
        let url = Url::parse(text).map_err(|error| error.to_string())?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err(
                "unsupported scheme: expected HOST:PORT, redis://HOST:PORT or http://HOST:PORT"
                    .into(),
            );
        }
        let origin = url.origin().ascii_serialization();
        if url.as_str() != format!("{origin}/") {
            return Err("expected http://HOST:PORT, without credentials or a path".into());
        }
        Ok(Self::Http(origin))
    }

    pub(super) fn local() -> Self {
        Self::Redis(DEFAULT_SERVER.into())
    }

    /// Returns the address for a command that was given none.
    ///
    /// The libraries prefer `AWS_ENDPOINT_URL` to the local cache. A command does not, because in the shell that
    /// starts `up`, that variable names the origin.
    pub(super) fn by_default() -> &'static Self {
        static CHOSEN: OnceLock<Server> = OnceLock::new();
        CHOSEN.get_or_init(|| {
            // For a cache without buckets, the operator's Secret has only the mirror.
            let url_in = |name| Self::parse_url(env::var(name).ok()?.trim()).ok();
            let endpoint = url_in("INFINICACHE_MIRROR_URL").or_else(|| url_in("AWS_ENDPOINT_URL"));
            let is_open =
                || TcpStream::connect_timeout(&DEFAULT_SERVER, Duration::from_secs(1)).is_ok();
            match endpoint {
                Some(endpoint) if !is_open() => endpoint,
                _ => Self::local(),
            }
        })
    }

    pub(super) fn address(&self) -> Option<&Address> {
        match self {
            Self::Redis(address) => Some(address),
            Self::Http(_) => None,
        }
    }

    /// Returns the address for the client library. It may have a password, so do not display it.
    pub(super) fn to_url(&self) -> String {
        match self {
            Self::Redis(address) => address.to_url(),
            Self::Http(url) => url.clone(),
        }
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Redis(address) => write!(f, "{address}{}", address.path()),
            Self::Http(url) => f.write_str(url),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_requires_host_and_port() {
        for (text, expected) in [
            ("cache:6378", "cache:6378"),
            (" [::1]:6378/", "[::1]:6378"),
            ("redis://cache:6378", "cache:6378"),
            ("redis://cache", "cache:6379"),
            ("redis://default:secret@cache:6378/0", "cache:6378"),
            ("HTTP://cache:9000/\r\n", "http://cache:9000"),
            ("redis://[::1]", "[::1]:6379"),
        ] {
            assert_eq!(
                Server::parse(text).unwrap().to_string(),
                expected,
                "{text:?}"
            );
        }
        for text in [
            "",
            "cache",
            "cache:",
            ":6378",
            "cache:port",
            "cache:65536",
            "[::1]",
            "ftp://cache:21",
            "http://cache:9000/bucket",
            "http://me:secret@cache:9000",
            "redis://cache:6378/one",
        ] {
            assert!(Server::parse(text).is_err(), "{text:?}");
        }
    }
}
