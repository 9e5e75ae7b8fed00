//! Parses the address of a proxy, in one of these forms:
//!
//! ```text
//! host[:port]
//! redis://[[user][:password]@]host[:port][/[database]]
//! ```
//!
//! The second form is the one that applications use in `REDIS_URL`. `rediss://` adds TLS, and
//! `infinicache://` defaults to the proxy's port. The user and password are percent-encoded, as in
//! any URL. A single value before the `@` is the password, as in redis-cli.

use std::{fmt, net::SocketAddr, str::FromStr};

use infinicache_engine::Error;

/// The default port of a proxy.
const DEFAULT_PORT: u16 = 6378;

/// The default port of a `redis://` URL.
const REDIS_PORT: u16 = 6379;

/// The address of a proxy or Redis server, with optional credentials.
///
/// It is displayed as `host:port`, never with the credentials.
#[derive(Clone, PartialEq, Eq)]
pub struct Address {
    host_port: String,
    login: Option<Login>,
    is_tls: bool,
    database: u32,
    /// The name to verify the TLS certificate against, if it differs from the host.
    name: Option<Box<str>>,
}

/// A user and a password.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    /// Empty for the default user.
    pub user: String,
    /// The password.
    pub password: String,
}

/// An error from parsing an [`Address`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseAddressError {
    /// The URL scheme is not supported.
    #[error("unsupported scheme: expected host:port or redis://host:port")]
    Scheme,
    /// The host is empty.
    #[error("the host is missing")]
    Host,
    /// The port is invalid.
    #[error("the port is not a number from 1 to 65535")]
    Port,
    /// The path is not a database number.
    #[error("invalid database {0:?}: expected a number such as 0 or 3")]
    Database(String),
    /// The URL has a query string.
    #[error("parameters are not supported: {0:?}")]
    Parameters(String),
    /// Credentials were given in an address that is not a URL.
    #[error("a user or password requires a redis:// URL")]
    Login,
    /// A `%` is not followed by two hexadecimal digits, or the decoded bytes are not UTF-8.
    #[error("the user or the password is not percent-encoded UTF-8")]
    Encoding,
}

impl Address {
    /// Returns the address as `host:port`.
    pub fn as_str(&self) -> &str {
        &self.host_port
    }

    /// Returns whether connections use TLS.
    pub fn is_tls(&self) -> bool {
        self.is_tls
    }

    /// Returns the name to verify the TLS certificate against.
    pub fn server_name(&self) -> &str {
        let host = || self.host_port.rsplit_once(':').map_or("", |(host, _)| host);
        self.name.as_deref().unwrap_or_else(host)
    }

    /// Returns the address of another replica of the same cache, keeping credentials and TLS name.
    pub fn for_replica(&self, address: SocketAddr) -> Self {
        self.with_host_port(address.to_string())
    }

    /// Like [`Self::for_replica`], but the host may be a name.
    pub(crate) fn with_host_port(&self, host_port: String) -> Self {
        Self {
            host_port,
            name: Some(self.server_name().into()),
            ..self.clone()
        }
    }

    /// Returns the address as a URL. It includes the credentials, so do not log or display it.
    pub fn to_url(&self) -> String {
        let scheme = if self.is_tls { "rediss" } else { "redis" };
        let login = self.login.as_ref().map_or(String::new(), Login::encode);
        format!("{scheme}://{login}{}{}", self.host_port, self.path())
    }

    /// Returns the database that connections select; 0 unless the URL names another.
    pub fn database(&self) -> u32 {
        self.database
    }

    /// Returns the path of the URL: `/3` for database 3, and nothing for database 0.
    pub fn path(&self) -> String {
        match self.database {
            0 => String::new(),
            database => format!("/{database}"),
        }
    }

    /// Returns the same address with another database.
    #[must_use]
    pub fn with_database(self, database: u32) -> Self {
        Self { database, ..self }
    }

    /// Returns the same address with `login`, unless it already has one.
    #[must_use]
    pub fn or_login(mut self, login: Login) -> Self {
        self.login.get_or_insert(login);
        self
    }

    /// Returns the credentials, if the URL has any.
    pub fn login(&self) -> Option<&Login> {
        self.login.as_ref()
    }
}

impl FromStr for Address {
    type Err = ParseAddressError;

    fn from_str(text: &str) -> Result<Self, ParseAddressError> {
        let text = text.trim();
        let (rest, is_url, port) = match text.split_once("://") {
            None => (text, false, DEFAULT_PORT),
            Some(("redis" | "rediss", rest)) => (rest, true, REDIS_PORT),
            Some(("infinicache", rest)) => (rest, true, DEFAULT_PORT),
            Some(_) => return Err(ParseAddressError::Scheme),
        };
        let (login, rest) = match rest.rsplit_once('@') {
            Some(_) if !is_url => return Err(ParseAddressError::Login),
            Some((login, rest)) => (Some(Login::decode(login)?), rest),
            None => (None, rest),
        };
        let rest = match rest.split_once('?') {
            Some((_, parameters)) if !parameters.is_empty() => {
                return Err(ParseAddressError::Parameters(parameters.into()));
            }
            Some((rest, _)) => rest,
            None => rest,
        };
        let (rest, path) = rest.split_once('/').unwrap_or((rest, ""));
        let database = match path {
            "" => 0,
            _ => path
                .parse()
                .map_err(|_| ParseAddressError::Database(path.into()))?,
        };
        let host_port = host_port(rest, port)?;
        let login = login.filter(|login| !login.password.is_empty());
        Ok(Self {
            host_port,
            login,
            is_tls: text.starts_with("rediss://"),
            database,
            name: None,
        })
    }
}

fn host_port(text: &str, default: u16) -> Result<String, ParseAddressError> {
    // The colons within brackets belong to an IPv6 address.
    let host_end = text.rfind(']').map_or(0, |bracket| bracket + 1);
    let (host, port) = match text[host_end..].rfind(':') {
        None => (text, default),
        Some(colon) => {
            let (host, port) = text.split_at(host_end + colon);
            let port = port[1..].parse().map_err(|_| ParseAddressError::Port)?;
            (host, port)
        }
    };
    match (host, port) {
        ("", _) => Err(ParseAddressError::Host),
        (_, 0) => Err(ParseAddressError::Port),
        (host, port) => Ok(format!("{host}:{port}")),
    }
}

impl Login {
    /// Creates credentials for the default user.
    pub fn of_default_user(password: String) -> Self {
        let user = String::new();
        Self { user, password }
    }

    /// Returns the credentials in URL form, including the trailing `@`.
    fn encode(&self) -> String {
        let (user, password) = (percent_encode(&self.user), percent_encode(&self.password));
        format!("{user}:{password}@")
    }

    fn decode(text: &str) -> Result<Self, ParseAddressError> {
        let (user, password) = text.split_once(':').unwrap_or(("", text));
        Ok(Self {
            user: percent_decode(user)?,
            password: percent_decode(password)?,
        })
    }
}

fn percent_encode(text: &str) -> String {
    let encoded = |byte: u8| {
        if byte.is_ascii_alphanumeric() {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    text.bytes().map(encoded).collect()
}

fn percent_decode(text: &str) -> Result<String, ParseAddressError> {
    let mut decoded = Vec::with_capacity(text.len());
    let mut rest = text.bytes();
    while let Some(byte) = rest.next() {
        if byte != b'%' {
            decoded.push(byte);
            continue;
        }
        let mut digit = || char::from(rest.next()?).to_digit(16);
        let (Some(high), Some(low)) = (digit(), digit()) else {
            return Err(ParseAddressError::Encoding);
        };
        decoded.push((high << 4 | low) as u8);
    }
    String::from_utf8(decoded).map_err(|_| ParseAddressError::Encoding)
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        let host_port = address.to_string();
        Self {
            host_port,
            login: None,
            is_tls: false,
            database: 0,
            name: None,
        }
    }
}

impl TryFrom<&str> for Address {
    type Error = Error;

    fn try_from(text: &str) -> Result<Self, Error> {
        let refused = |why| {
            // Keep anything that may be a password out of the error message.
            let shown = text.rsplit('@').next().unwrap_or_default();
            Error::Refused(format!("address {shown:?}: {why}").into())
        };
        text.parse().map_err(|why: ParseAddressError| refused(why))
    }
}

impl TryFrom<String> for Address {
    type Error = Error;

    fn try_from(text: String) -> Result<Self, Error> {
        text.as_str().try_into()
    }
}

impl TryFrom<&String> for Address {
    type Error = Error;

    fn try_from(text: &String) -> Result<Self, Error> {
        text.as_str().try_into()
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.host_port)
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Login(..)")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parsed(text: &str) -> Address {
        text.parse().unwrap_or_else(|why| panic!("{text:?}: {why}"))
    }

    proptest! {
        #[test]
        fn url_round_trips(user in ".*", password in ".+", tls: bool, database: u32) {
            let address = Address {
                host_port: "[::1]:6378".into(),
                login: Some(Login { user, password }),
                is_tls: tls,
                database,
                name: None,
            };
            prop_assert_eq!(&parsed(&address.to_url()), &address);
            let open = Address { login: None, ..address };
            prop_assert_eq!(&parsed(&open.to_url()), &open);
        }
    }

    #[test]
    fn addresses_parse_to_host_and_port() {
        for (text, address) in [
            ("cache:7000", "cache:7000"),
            ("cache", "cache:6378"),
            ("cache:7000/", "cache:7000"),
            (" cache:7000\n", "cache:7000"),
            ("redis://cache", "cache:6379"),
            ("redis://cache/", "cache:6379"),
            ("redis://cache:7000/", "cache:7000"),
            ("redis://cache/0", "cache:6379"),
            ("redis://cache:7000/0", "cache:7000"),
            ("[::1]:7000", "[::1]:7000"),
            ("[::1]", "[::1]:6378"),
            ("redis://[fe80::1]", "[fe80::1]:6379"),
            ("infinicache://cache", "cache:6378"),
        ] {
            let parsed = parsed(text);
            assert_eq!(parsed.as_str(), address, "{text:?}");
            assert_eq!(parsed.login(), None, "{text:?}");
        }
    }

    #[test]
    fn path_selects_the_database() {
        for (text, database) in [
            ("cache:1", 0),
            ("redis://cache/", 0),
            ("redis://cache/3", 3),
        ] {
            assert_eq!(parsed(text).database(), database, "{text}");
        }
    }

    #[test]
    fn url_credentials_are_parsed_and_hidden() {
        for (text, user, password) in [
            ("redis://:secret@cache:1", "", "secret"),
            ("redis://default:secret@cache:1/0", "default", "secret"),
            ("redis://secret@cache:1", "", "secret"),
            ("redis://:pa@ss@cache:1", "", "pa@ss"),
            ("redis://u%3Aser:p%40s%2fs%25@cache:1", "u:ser", "p@s/s%"),
            ("redis://:gr%C3%BCn@cache:1", "", "grün"),
        ] {
            let parsed = parsed(text);
            let login = parsed.login().unwrap();
            assert_eq!(parsed.as_str(), "cache:1", "{text:?}");
            assert_eq!((&*login.user, &*login.password), (user, password), "{text}");
            let shown = format!("{parsed} {parsed:?} {login:?}");
            assert!(!shown.contains(password), "{shown}");
        }
        for text in [
            "redis://@cache:1",
            "redis://:@cache:1",
            "redis://me:@cache:1",
        ] {
            assert_eq!(parsed(text).login(), None, "{text:?}");
        }
    }

    #[test]
    fn invalid_addresses_are_rejected() {
        for (text, why) in [
            ("", ParseAddressError::Host),
            (":1", ParseAddressError::Host),
            ("redis://", ParseAddressError::Host),
            ("redis://:secret@", ParseAddressError::Host),
            ("host:", ParseAddressError::Port),
            ("host:port", ParseAddressError::Port),
            ("host:0", ParseAddressError::Port),
            ("host:65536", ParseAddressError::Port),
            ("http://host", ParseAddressError::Scheme),
            ("redis://host/a", ParseAddressError::Database("a".into())),
            ("redis://host/-1", ParseAddressError::Database("-1".into())),
            (
                "redis://host?db=1",
                ParseAddressError::Parameters("db=1".into()),
            ),
            ("u:secret@host:1", ParseAddressError::Login),
            ("redis://:%4@host", ParseAddressError::Encoding),
            ("redis://:%zz@host", ParseAddressError::Encoding),
            ("redis://:%ff@host", ParseAddressError::Encoding),
        ] {
            assert_eq!(text.parse::<Address>(), Err(why), "{text:?}");
            let Err(Error::Refused(message)) = Address::try_from(text) else {
                panic!("{text:?}")
            };
            assert!(!message.to_string().contains("secret"), "{message}");
        }
    }

    proptest! {
        #[test]
        fn parsing_never_panics(text in "(redis://)?[\\PC%@:/]{0,40}") {
            let _ = text.parse::<Address>();
        }
    }
}
