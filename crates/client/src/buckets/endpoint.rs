//! Connects to the gateway at one address.

use std::{io, time::Duration};

use infinicache_engine::Error as EngineError;
use infinicache_remote::{Address, Halves};
use infinicache_socket::{Keepalive, maybe_tls::plain, tls::TlsClient};
use infinicache_wire::s3_direct::{PORT_COMMAND, PORT_PREFIX};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    sync::OnceCell,
    time,
};

use super::options::BucketOptions;
use crate::error::{Error, ErrorKind};

/// The timeout for opening a TCP connection, including name resolution.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The address of a proxy, a front or their load balancer.
#[derive(Debug)]
pub(super) struct Endpoint {
    host: String,
    /// The configured port, which may be the Redis port.
    port: u16,
    s3_port: OnceCell<u16>,
    pub(super) is_tls: bool,
}

impl Endpoint {
    /// Parses the URL of an S3 port, or the address of a Redis port.
    pub(super) fn parse(text: &str) -> Result<Self, Error> {
        let text = text.trim();
        let scheme = text.split_once("://").map(|it| it.0.to_ascii_lowercase());
        let endpoint = match scheme.as_deref() {
            Some(scheme @ ("http" | "https")) => Self::of_url(text, scheme == "https"),
            _ => Self::of_redis(&Address::try_from(text).map_err(Error::from_engine)?),
        };
        // The text may contain a password.
        let expected = "invalid address: expected a host and a port, without a path or a database";
        endpoint.ok_or(Error::new(ErrorKind::InvalidInput, expected))
    }

    fn of_url(text: &str, is_tls: bool) -> Option<Self> {
        let url = text.parse::<http::Uri>().ok()?;
        let host = url.host().filter(|it| !it.is_empty())?;
        let port = match url.authority()?.as_str().strip_prefix(host)? {
            "" if is_tls => 443,
            "" => 80,
            port => port.strip_prefix(':')?.parse().ok()?,
        };
        (url.path() == "/" && url.query().is_none()).then(|| Self {
            host: host.to_owned(),
            port,
            s3_port: port.into(),
            is_tls,
        })
    }

    fn of_redis(address: &Address) -> Option<Self> {
        let (host, port) = address.as_str().rsplit_once(':')?;
        (address.database() == 0).then_some(Self {
            host: host.to_owned(),
            port: port.parse().ok()?,
            s3_port: OnceCell::new(),
            is_tls: address.is_tls(),
        })
    }

    /// Returns a new connection to the S3 port, and its `host:port`.
    pub(super) async fn connect(
        &self,
        tls: Option<&TlsClient>,
        timeout: Duration,
    ) -> Result<(Halves, String), Error> {
        // TCP also gives up on a gateway that leaves a body unread while the write waits for a flush.
        let keepalive = if timeout > BucketOptions::default().deadline {
            Keepalive::after(timeout / 2)
        } else {
            Keepalive::INTERNAL
        };
        let connecting = async {
            let port = *self.s3_port.get_or_try_init(|| self.ask_port(tls)).await?;
            let halves = self
                .dial(port, tls, keepalive)
                .await
                .map_err(|it| self.error(port, it))?;
            Ok((halves, format!("{}:{port}", self.host)))
        };
        let result = time::timeout(timeout, connecting).await;
        result.map_err(|it| self.error(self.port, it.into()))?
    }

    async fn ask_port(&self, tls: Option<&TlsClient>) -> Result<u16, Error> {
        let mut reply = String::new();
        let asking = async {
            let (reader, mut writer) = self.dial(self.port, tls, Keepalive::INTERNAL).await?;
            writer
                .write_all(format!("{PORT_COMMAND}\r\n").as_bytes())
                .await?;
            BufReader::new(reader.take(256)).read_line(&mut reply).await
        };
        asking.await.map_err(|it| self.error(self.port, it))?;
        let reply = reply.trim_end().trim_start_matches('-');
        let port = reply
            .strip_prefix(PORT_PREFIX)
            .and_then(|it| it.parse().ok());
        port.ok_or_else(|| {
            let kind = match reply.split(' ').next() {
                Some("" | "INDOUBT" | "LOADING" | "TRYAGAIN") => ErrorKind::Unreachable,
                _ => ErrorKind::InvalidInput,
            };
            let Self { host, port, .. } = self;
            let text = format!(
                "{host}:{port} did not name its S3 port ({reply:?}); use rediss:// for a TLS port, \
                 or the S3 port's http:// or https:// URL"
            );
            Error::new(kind, text)
        })
    }

    async fn dial(
        &self,
        port: u16,
        tls: Option<&TlsClient>,
        keepalive: Keepalive,
    ) -> io::Result<Halves> {
        let address = format!("{}:{port}", self.host);
        let connecting = infinicache_socket::connect(&address, keepalive, |_| Ok(()));
        let stream = time::timeout(CONNECT_TIMEOUT, connecting).await??;
        match tls.filter(|_| self.is_tls) {
            Some(tls) => tls.connect(stream, &self.host).await,
            None => Ok(plain(stream)),
        }
    }

    fn error(&self, port: u16, source: io::Error) -> Error {
        Error::from_engine(EngineError::Connection {
            address: format!("{}:{port}", self.host),
            source,
            is_sent: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_http_urls_name_the_s3_port() {
        for (text, expected) in [
            ("HTTPS://cache/\r\n", ("cache", Some(&443), true)),
            ("http://[::1]:9000", ("[::1]", Some(&9000), false)),
            ("cache:6378", ("cache", None, false)),
            ("rediss://me:secret@cache:1", ("cache", None, true)),
        ] {
            let it = Endpoint::parse(text).unwrap();
            assert_eq!((&it.host[..], it.s3_port.get(), it.is_tls), expected);
        }
        for text in [
            "",
            "http://",
            "http://a:99999",
            "http://a/b",
            "http://a:b@a",
            "redis://a:1/2",
        ] {
            assert_eq!(
                Endpoint::parse(text).unwrap_err().kind(),
                ErrorKind::InvalidInput
            );
        }
    }
}
