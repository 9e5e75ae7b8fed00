//! The server to measure: any RESP, S3 or web server, or infinicache over its native protocol.

use std::{env, fmt, net::SocketAddr, str::FromStr};

use infinicache_remote::{Address, ParseAddressError};

use crate::http::endpoint::{Endpoint, ParseEndpointError};

/// The server to measure, written `host:port`, `redis://[[user]:password@]host[:port][/database]`
/// or `infinicache://[[user]:password@]host[:port][/database],...`. A `redis://` URL may end in
/// `?wait=REPLICAS`, and `redis-cluster://` names one server of a cluster. [`Endpoint`] describes
/// `s3://`, `http://` and `https://`. `rediss://` and `infinicaches://` use TLS.
#[derive(Clone, PartialEq, Eq)]
pub enum Target {
    /// Any RESP server.
    Redis(Address),
    /// A Redis primary whose writes count when this many replicas have acknowledged them.
    Replicated(Address, u16),
    /// A Redis Cluster, given by one of its servers.
    Cluster(Address),
    /// One or more infinicache proxies, used through the native client.
    Infinicache(Vec<Address>),
    /// A bucket of an S3 server, or a directory of a web server.
    Http(Box<Endpoint>),
}

/// An error from parsing a [`Target`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseTargetError {
    /// The text is neither `host:port` nor a URL with a known scheme.
    #[error(
        "expected HOST:PORT, redis://HOST:PORT, redis-cluster://HOST:PORT, infinicache://HOST:PORT, \
         s3://HOST:PORT/BUCKET or http://HOST:PORT/PATH"
    )]
    Scheme,
    /// A list contains a target that is not an infinicache proxy.
    #[error("redis-cluster://, ?wait=, s3:// and http:// cannot be used in a list of servers")]
    List,
    /// The number after `?wait=` is invalid.
    #[error("expected a number of replicas from 1 to 65535 after ?wait=")]
    Wait,
    /// The address is invalid.
    #[error(transparent)]
    Address(#[from] ParseAddressError),
    /// The S3 or HTTP URL is invalid.
    #[error(transparent)]
    Endpoint(#[from] ParseEndpointError),
}

impl Target {
    /// Parses the value of `--server`: one target, or a comma-separated list of addresses.
    ///
    /// A list selects the infinicache protocol, because only that client shards keys.
    ///
    /// # Errors
    ///
    /// Fails if an item is not a valid target.
    pub fn from_servers(text: &str) -> Result<Self, ParseTargetError> {
        if !text.contains(',') {
            return text.parse();
        }
        let mut addresses = Vec::new();
        for item in text.split(',') {
            match item.trim().parse()? {
                Self::Redis(address) => addresses.push(address),
                Self::Infinicache(more) => addresses.extend(more),
                Self::Replicated(..) | Self::Cluster(_) | Self::Http(_) => {
                    return Err(ParseTargetError::List);
                }
            }
        }
        Ok(Self::Infinicache(addresses))
    }

    /// Applies `change` to each RESP address.
    #[must_use]
    pub fn map(self, change: impl Fn(Address) -> Address) -> Self {
        match self {
            Self::Redis(address) => Self::Redis(change(address)),
            Self::Replicated(address, replicas) => Self::Replicated(change(address), replicas),
            Self::Cluster(address) => Self::Cluster(change(address)),
            Self::Infinicache(all) => Self::Infinicache(all.into_iter().map(change).collect()),
            Self::Http(_) => self,
        }
    }

    /// Returns the protocol: `redis`, `redis-cluster`, `infinicache`, `s3` or `http`.
    pub fn scheme(&self) -> &'static str {
        match self {
            Self::Redis(_) | Self::Replicated(..) => "redis",
            Self::Cluster(_) => "redis-cluster",
            Self::Infinicache(_) => "infinicache",
            Self::Http(endpoint) if endpoint.is_s3 => "s3",
            Self::Http(_) => "http",
        }
    }

    /// Returns a target at `address` with the same protocol and database, and no login.
    /// An S3 or HTTP target is returned unchanged.
    pub fn at(&self, address: SocketAddr) -> Self {
        let address = Address::from(address);
        match self {
            Self::Redis(_) | Self::Replicated(..) | Self::Cluster(_) => self
                .clone()
                .map(|old| address.clone().with_database(old.database())),
            Self::Infinicache(old) => {
                let database = old.first().map_or(0, Address::database);
                Self::Infinicache(vec![address.with_database(database)])
            }
            Self::Http(_) => self.clone(),
        }
    }
}

impl FromStr for Target {
    type Err = ParseTargetError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once("://") {
            Some((scheme @ ("infinicache" | "infinicaches"), rest)) => {
                let scheme = if scheme == "infinicaches" {
                    "rediss"
                } else {
                    scheme
                };
                let each = rest.split(',');
                let parsed = each.map(|one| format!("{scheme}://{one}").parse());
                Ok(Self::Infinicache(parsed.collect::<Result<_, _>>()?))
            }
            Some(("redis" | "rediss", _)) => match text.rsplit_once("?wait=") {
                // Before an `@`, it is part of the password.
                Some((url, replicas)) if !replicas.contains('@') => match replicas.parse() {
                    Ok(replicas @ 1..) => Ok(Self::Replicated(url.parse()?, replicas)),
                    _ => Err(ParseTargetError::Wait),
                },
                _ => Ok(Self::Redis(text.parse()?)),
            },
            Some(("redis-cluster", rest)) => Ok(Self::Cluster(format!("redis://{rest}").parse()?)),
            Some(("s3" | "http" | "https", _)) => {
                let variable = |name: &str| env::var(name).ok().filter(|it| !it.is_empty());
                Ok(Self::Http(Box::new(Endpoint::parse(text, variable)?)))
            }
            None if text.contains(',') => Self::from_servers(text),
            // Without the port, a misplaced word would be taken for a host name.
            None if text.rsplit(']').next().is_some_and(|it| it.contains(':')) => {
                Ok(Self::Redis(text.parse()?))
            }
            _ => Err(ParseTargetError::Scheme),
        }
    }
}

impl fmt::Display for Target {
    /// Formats the target without its passwords.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let secure = |address: &Address| if address.is_tls() { "s" } else { "" };
        match self {
            Self::Redis(address) => {
                write!(f, "redis{}://{address}{}", secure(address), address.path())
            }
            Self::Replicated(address, replicas) => {
                write!(f, "{}?wait={replicas}", Self::Redis(address.clone()))
            }
            Self::Cluster(address) => write!(f, "redis-cluster://{address}{}", address.path()),
            Self::Infinicache(addresses) => {
                let secure = addresses.first().map_or("", secure);
                let shown = |address: &Address| format!("{address}{}", address.path());
                let addresses: Vec<_> = addresses.iter().map(shown).collect();
                write!(f, "infinicache{secure}://{}", addresses.join(","))
            }
            Self::Http(endpoint) => endpoint.fmt(f),
        }
    }
}

impl fmt::Debug for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_protocol_address_and_login() {
        for (text, shown, login) in [
            ("redis://127.0.0.1:6379", "redis://127.0.0.1:6379", None),
            ("redis://[::1]:6379/", "redis://[::1]:6379", None),
            ("127.0.0.1:6379", "redis://127.0.0.1:6379", None),
            ("redis://a:1/3", "redis://a:1/3", None),
            ("redis://a", "redis://a:6379", None),
            ("redis://a:1/0", "redis://a:1", None),
            (
                "redis://:pa@ss@cache:1",
                "redis://cache:1",
                Some(("", "pa@ss")),
            ),
            (
                "redis://me:p%40ss@cache:1",
                "redis://cache:1",
                Some(("me", "p@ss")),
            ),
        ] {
            let target: Target = text.parse().unwrap();
            assert_eq!(target.to_string(), shown, "{text}");
            let Target::Redis(address) = target else {
                panic!("{text}")
            };
            let found = address.login().map(|it| (&*it.user, &*it.password));
            assert_eq!(found, login, "{text}");
        }
        let target: Target = "infinicache://a:1,:pass@b:2".parse().unwrap();
        assert_eq!(target.to_string(), "infinicache://a:1,b:2");
        let Target::Infinicache(addresses) = target else {
            panic!("{target}")
        };
        assert!(addresses[0].login().is_none() && addresses[1].login().is_some());
    }

    #[test]
    fn invalid_targets_are_rejected() {
        for text in [
            "",
            "cache",
            "[::1]",
            "a:1,",
            "ftp://a:1",
            "redis://",
            "redis://:1",
            "redis://a:1/x",
            "redis://a:70000",
            "redis://a:1?wait=0",
            "redis://a:1?wait=",
            "redis-cluster://",
            "a:1,redis-cluster://b:2",
            "infinicache://a:1,",
            "infinicache://x@",
        ] {
            assert!(text.parse::<Target>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn several_servers_select_the_infinicache_protocol() {
        for (text, shown) in [
            ("a:1", "redis://a:1"),
            ("infinicache://a:1", "infinicache://a:1"),
            ("redis://a:1/2?wait=2", "redis://a:1/2?wait=2"),
            ("redis://:x?wait=2@a:1", "redis://a:1"),
            ("redis-cluster://:x@a:1", "redis-cluster://a:1"),
            ("rediss://a:1", "rediss://a:1"),
            ("infinicaches://a:1,b:2", "infinicaches://a:1,b:2"),
            ("a:1,redis://b:2/3", "infinicache://a:1,b:2/3"),
        ] {
            assert_eq!(Target::from_servers(text).unwrap().to_string(), shown);
        }
    }

    #[test]
    fn passwords_are_not_displayed() {
        let target: Target = "redis://me:secret@cache:1".parse().unwrap();
        assert_eq!(
            format!("{target} {target:?}"),
            "redis://cache:1 redis://cache:1"
        );
    }
}
