//! Connects to a port, and asks what serves it. No request has credentials.

use std::{
    io,
    path::{Path, PathBuf},
    sync::OnceLock,
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderMap, Request, StatusCode, header};
use http_body_util::Empty;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use infinicache_engine::Error as EngineError;
use infinicache_host::{boxed, task};
use infinicache_remote::Halves;
use infinicache_socket::{Keepalive, maybe_tls::plain, tls::TlsClient};
use infinicache_wire::{
    ports::{ALL, OWN_PORT_HEADER, PORTS_HEADER, Ports, QUERY, REPLY_PREFIX},
    s3_direct::{PORT_COMMAND, PORT_PREFIX, port_reply},
};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    time,
};
use tokio_util::task::AbortOnDropHandle;

use super::{site::Site, variables::describe};
use crate::error::{Error, ErrorKind};

/// The name by which a server knows this library: it then names its ports, and sends interim responses.
pub(crate) const USER_AGENT: &str = concat!("infinicache/", env!("CARGO_PKG_VERSION"));

/// The timeout for opening a TCP connection, including name resolution.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The kinds of client ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Api {
    Redis,
    S3,
    Mirror,
}

/// What serves a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Server {
    /// A cache that names all of its ports.
    Cache {
        api: Api,
        ports: Ports,
        /// True if the port that was dialled is not the one that the server has bound.
        is_mapped: bool,
    },
    /// An older cache, whose Redis port names at most its S3 port. A plain Redis looks the same.
    Older { api: Api, s3_port: Option<u16> },
    /// An HTTP server that is no cache, or a cache that refuses plain HTTP.
    Other(StatusCode),
}

impl Server {
    /// Recognizes the sender of a response from `port`.
    pub(crate) fn of_response(port: u16, status: StatusCode, headers: &HeaderMap) -> Self {
        let text = |name| headers.get(name)?.to_str().ok();
        if let Some((own, all)) = text(OWN_PORT_HEADER).zip(text(PORTS_HEADER)) {
            let own = Ports::parse(own);
            return Self::Cache {
                api: own.mirror.map_or(Api::S3, |_| Api::Mirror),
                ports: Ports::parse(all),
                is_mapped: own.mirror.or(own.s3) != Some(port),
            };
        }
        // Older releases do not name themselves. MinIO and S3 have such IDs too, but always add a second one.
        let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'A'..=b'F');
        let is_own_id = |id: &str| id.len() == 16 && id.bytes().all(is_digit);
        let api = match text("x-amz-request-id") {
            Some(id) if is_own_id(id) && !headers.contains_key("x-amz-id-2") => Api::S3,
            None if text("content-security-policy") == Some("sandbox") => Api::Mirror,
            _ => return Self::Other(status),
        };
        Self::Older { api, s3_port: None }
    }

    pub(crate) fn api(self) -> Option<Api> {
        match self {
            Self::Cache { api, .. } | Self::Older { api, .. } => Some(api),
            Self::Other(_) => None,
        }
    }
}

/// Returns a client that trusts the CA certificates in `authorities`, or else those of the system and the environment.
pub(crate) fn tls_client(authorities: Option<&Path>) -> Result<TlsClient, String> {
    let client = match authorities {
        Some(_) => TlsClient::new(authorities),
        None => TlsClient::with_system(infinicache_web::ca_bundle().as_deref()),
    };
    client.map_err(|error| error.to_string())
}

/// Opens connections.
#[derive(Debug)]
pub(crate) struct Dialer {
    authorities: Option<PathBuf>,
    /// How long a server may take to answer, which includes waking from hibernation.
    pub(crate) timeout: Duration,
    tls: OnceLock<Result<TlsClient, String>>,
}

impl Dialer {
    pub(crate) fn new(authorities: Option<PathBuf>, timeout: Duration) -> Self {
        Self {
            authorities,
            timeout,
            tls: OnceLock::new(),
        }
    }

    /// Returns the TLS client. The first call reads the CA certificates.
    pub(crate) fn tls(&self) -> Result<&TlsClient, Error> {
        let new = || tls_client(self.authorities.as_deref());
        let tls = self.tls.get_or_init(new).as_ref();
        tls.map_err(|text| Error::new(ErrorKind::InvalidInput, text.clone()))
    }

    #[boxed]
    pub(crate) async fn dial(&self, site: &Site, keepalive: Keepalive) -> Result<Halves, Error> {
        let tls = site.is_tls.then(|| self.tls()).transpose()?;
        let address = site.authority();
        let dialing = async {
            let connecting = infinicache_socket::connect(&address, keepalive, |_| Ok(()));
            let stream = time::timeout(CONNECT_TIMEOUT, connecting).await??;
            match tls {
                Some(tls) => tls.connect(stream, &site.host).await,
                None => Ok(plain(stream)),
            }
        };
        let result = time::timeout(self.timeout, dialing).await;
        let result = result.unwrap_or_else(|elapsed| Err(elapsed.into()));
        result.map_err(|source| failed(site, source))
    }

    /// Asks `site` what it is: first in the protocol that its address suggests, then in the other.
    #[boxed]
    pub(crate) async fn identify(&self, site: &Site) -> Result<Server, Error> {
        let asking = async {
            for is_http in [site.is_http, !site.is_http] {
                let server = if is_http {
                    self.ask_in_http(site).await?
                } else {
                    self.ask_in_redis(site).await?
                };
                if let Some(server) = server {
                    return Ok(server);
                }
            }
            let text = format!("{} is not an infinicache; check the port", describe(site));
            Err(Error::new(ErrorKind::Protocol, text))
        };
        let result = time::timeout(self.timeout, Box::pin(asking)).await;
        result.map_err(|elapsed| failed(site, elapsed.into()))?
    }

    /// Returns `None` if the port speaks another protocol.
    async fn ask_in_redis(&self, site: &Site) -> Result<Option<Server>, Error> {
        let (reader, mut writer) = self.dial(site, Keepalive::INTERNAL).await?;
        let mut line = Vec::new();
        let asking = async {
            let command = format!("{PORT_COMMAND} {ALL}\r\n");
            writer.write_all(command.as_bytes()).await?;
            let mut reader = BufReader::new(reader.take(256));
            reader.read_until(b'\n', &mut line).await
        };
        asking.await.map_err(|source| failed(site, source))?;
        if line.starts_with(b"HTTP/") {
            return Ok(None);
        }
        let line = String::from_utf8_lossy(&line);
        let reply = line.trim_end().trim_start_matches('-');
        let api = Api::Redis;
        if let Some(ports) = reply.strip_prefix(REPLY_PREFIX).map(Ports::parse) {
            // With TLS, the operator's Service leads from the number of the plain port to the TLS port.
            let own = [ports.redis, ports.rediss];
            let is_mapped = ports.redis.is_some() && !own.contains(&Some(site.port));
            return Ok(Some(Server::Cache {
                api,
                ports,
                is_mapped,
            }));
        }
        let s3_port = reply.strip_prefix(PORT_PREFIX);
        let s3_port = s3_port.and_then(|port| port.parse().ok());
        if s3_port.is_some()
            || reply == port_reply(None)
            || infinicache_remote::is_unknown_request(reply)
        {
            return Ok(Some(Server::Older { api, s3_port }));
        }
        Err(unexpected_reply(&describe(site), reply))
    }

    /// Returns `None` if the port speaks another protocol.
    async fn ask_in_http(&self, site: &Site) -> Result<Option<Server>, Error> {
        let broken = |error: hyper::Error| failed(site, io::Error::other(error));
        let request = Request::head(format!("{}/?{QUERY}", site.path))
            .header(header::HOST, site.authority())
            .header(header::USER_AGENT, USER_AGENT)
            .body(Empty::<Bytes>::new())
            .map_err(|error| failed(site, io::Error::other(error)))?;
        let (reader, writer) = self.dial(site, Keepalive::INTERNAL).await?;
        let handshake = http1::handshake(TokioIo::new(tokio::io::join(reader, writer)));
        let (mut sender, driver) = handshake.await.map_err(broken)?;
        let _driver = AbortOnDropHandle::new(task::spawn(driver));
        let response = match sender.send_request(request).await {
            Ok(response) => response,
            // A Redis port replies with an error, or hangs up at the `Host` line.
            Err(error) if error.is_parse() || error.is_incomplete_message() => return Ok(None),
            Err(error) => return Err(broken(error)),
        };
        match Server::of_response(site.port, response.status(), response.headers()) {
            // A doorman or a load balancer answers while the cache is down.
            Server::Other(status) if matches!(status.as_u16(), 429 | 502..=504) => {
                let text = format!("{} is unavailable (status {status})", describe(site));
                Err(Error::new(ErrorKind::Unreachable, text))
            }
            server => Ok(Some(server)),
        }
    }
}

fn failed(site: &Site, source: io::Error) -> Error {
    Error::from_engine(EngineError::Connection {
        address: site.authority(),
        source,
        is_sent: false,
    })
}

/// Returns the error for a `reply` of `server` that names no ports.
fn unexpected_reply(server: &str, reply: &str) -> Error {
    let kind = match reply.split(' ').next() {
        Some("INDOUBT" | "LOADING" | "TRYAGAIN") => {
            let text = format!("{server} is not ready ({reply:?})");
            return Error::new(ErrorKind::Unreachable, text);
        }
        Some("") => ErrorKind::Unreachable,
        _ => ErrorKind::InvalidInput,
    };
    let text = format!(
        "{server} did not name its S3 port ({reply:?}); use rediss:// for a TLS port, \
         or the S3 port's http:// or https:// URL"
    );
    Error::new(kind, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_without_a_leader_is_not_taken_for_a_tls_port() {
        for (reply, suggests_tls) in [("LOADING no leader", false), ("", true)] {
            let error = unexpected_reply("cache:6379", reply);
            assert_eq!(error.kind(), ErrorKind::Unreachable);
            assert_eq!(error.to_string().contains("TLS"), suggests_tls, "{error}");
        }
    }

    #[test]
    fn older_caches_are_told_from_other_servers() {
        let id = ("x-amz-request-id", "18A3F0C2B4D5E6F7");
        for (headers, expected) in [
            (vec![id], Some(Api::S3)),
            (vec![id, ("server", "envoy")], Some(Api::S3)),
            (vec![id, ("x-amz-id-2", "dd902511")], None),
            (vec![("x-amz-request-id", "tx00000a1b2c3d4e")], None),
            (
                vec![("content-security-policy", "sandbox")],
                Some(Api::Mirror),
            ),
            (vec![], None),
        ] {
            let mut map = HeaderMap::new();
            for (name, value) in &headers {
                map.insert(*name, value.parse().unwrap());
            }
            let server = Server::of_response(1, StatusCode::OK, &map);
            assert_eq!(server.api(), expected, "{headers:?}");
        }
    }
}
