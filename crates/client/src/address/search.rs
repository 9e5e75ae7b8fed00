//! Goes from one port of a cache to another.
//!
//! A server knows only the ports that it binds. On the client's side, such a number may be closed, or belong to
//! another cache, as it does beside a forwarded port. So a client follows a number only if the port that it has
//! dialled is not mapped, and if the new port confirms what the first has said.

use std::time::Duration;

use futures_util::future::select_ok;
use http::StatusCode;
use infinicache_host::boxed;
use infinicache_wire::ports::Ports;
use tokio::time;

use super::{
    probe::{Api, Dialer, Server},
    site::Site,
    variables::{MIRROR_URL, SERVERS, describe},
};
use crate::error::{Error, ErrorKind};

/// The mirror of `infinicache up`.
pub(crate) const DEFAULT_MIRROR: &str = "http://127.0.0.1:9001";

/// How long the second candidate for a TLS port waits for the first, which a Service may drop without a reply.
const STAGGER: Duration = Duration::from_millis(200);

impl Api {
    fn name(self) -> &'static str {
        match self {
            Self::Redis => "Redis",
            Self::S3 => "S3",
            Self::Mirror => "mirror",
        }
    }

    /// Returns how a user names this port directly.
    fn advice(self) -> String {
        match self {
            Self::Redis => format!("add the Redis port's HOST:PORT to {SERVERS} or --server"),
            Self::S3 => format!("add the S3 port's URL to {SERVERS} or --server"),
            Self::Mirror => format!("set {MIRROR_URL} to the mirror's URL"),
        }
    }
}

/// Returns the message for a server that is no cache.
pub(crate) fn not_a_cache(site: &Site, wanted: Api) -> String {
    let variable = match wanted {
        Api::Mirror => MIRROR_URL,
        Api::Redis | Api::S3 => SERVERS,
    };
    let site = describe(site);
    format!("{site} is not an infinicache: set {variable} to the cache's address")
}

fn invalid(text: String) -> Error {
    Error::new(ErrorKind::InvalidInput, text)
}

impl Dialer {
    /// Returns the port `wanted` of the cache that has the port `site`.
    pub(crate) async fn find(&self, site: &Site, wanted: Api) -> Result<Site, Error> {
        let server = self.identify(site).await?;
        self.follow(site, server, wanted).await
    }

    /// Returns the port `wanted` of `server`, which has answered at `site`.
    #[boxed]
    pub(crate) async fn follow(
        &self,
        site: &Site,
        server: Server,
        wanted: Api,
    ) -> Result<Site, Error> {
        let is_http = wanted != Api::Redis;
        let shown = describe(site);
        let (name, advice) = (wanted.name(), wanted.advice());
        match server {
            _ if server.api() == Some(wanted) => Ok(site.sibling(site.port, is_http)),
            Server::Other(StatusCode::BAD_REQUEST) if !site.is_tls => Err(invalid(format!(
                "{}, with https:// if its port requires TLS",
                not_a_cache(site, wanted)
            ))),
            Server::Other(_) => Err(invalid(not_a_cache(site, wanted))),
            Server::Older {
                api: Api::Redis,
                s3_port,
            } if wanted == Api::S3 => match s3_port {
                Some(port) => Ok(site.sibling(port, true)),
                None => Err(invalid(format!(
                    "{shown} has no S3 port; if it is an infinicache, start it with --bucket"
                ))),
            },
            Server::Older { api, .. } => Err(invalid(format!(
                "{shown} is the {} port of an older release, which does not name its {name} port: {advice}",
                api.name()
            ))),
            Server::Cache {
                api,
                ports,
                is_mapped,
            } => {
                let candidates = candidates(ports, wanted, site.is_tls);
                let Some(&first) = candidates.first() else {
                    let flag = match wanted {
                        Api::Redis => "--port",
                        Api::S3 => "--bucket",
                        Api::Mirror => "--mirror huggingface",
                    };
                    let text = format!("{shown} has no {name} port; start it with {flag}");
                    return Err(match wanted {
                        Api::Mirror => Error::new(ErrorKind::NotFound, text),
                        Api::Redis | Api::S3 => invalid(text),
                    });
                };
                // Programs rely on this step also where only the Redis port is mapped.
                let is_released_step = api == Api::Redis && wanted == Api::S3;
                if is_released_step && !is_mapped {
                    return Ok(site.sibling(first, true));
                } else if is_mapped && !is_released_step {
                    return Err(invalid(format!(
                        "{shown} is forwarded to a cache's {} port, so its {name} port is unknown: {advice}",
                        api.name()
                    )));
                }
                let attempts = candidates.into_iter().map(|port| {
                    Box::pin(async move {
                        if port != first {
                            time::sleep(STAGGER).await;
                        }
                        self.confirm(site.sibling(port, is_http), wanted, ports)
                            .await
                    })
                });
                let confirmed = select_ok(attempts).await.map_err(|error| {
                    error.context(format_args!(
                        "{shown} has the {name} port {first}, which does not lead to that cache from here ({advice})"
                    ))
                });
                Ok(confirmed?.0)
            }
        }
    }

    /// Returns `site` if it is the port `wanted` of a cache that has the `expected` ports.
    async fn confirm(&self, site: Site, wanted: Api, expected: Ports) -> Result<Site, Error> {
        match self.identify(&site).await? {
            // The proxies of `up` share only these two.
            Server::Cache { api, ports, .. }
                if api == wanted && (ports.s3, ports.mirror) == (expected.s3, expected.mirror) =>
            {
                Ok(site)
            }
            // A Service also leads to older proxies during a rolling update.
            Server::Older { api, s3_port }
                if api == wanted && (api != Api::Redis || s3_port == expected.s3) =>
            {
                Ok(site)
            }
            _ => Err(invalid(format!("another server answers at {site}"))),
        }
    }

    /// Returns the port `wanted` from the first of `sites` that leads to it, or else the error of the first.
    pub(crate) async fn find_any(&self, sites: &[Site], wanted: Api) -> Result<Site, Error> {
        let mut first_error = None;
        for site in sites {
            match self.find(site, wanted).await {
                Ok(found) => return Ok(found),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(first_error.unwrap_or_else(|| invalid("at least one address is required".into())))
    }

    /// Returns the first mirror among: `hub_endpoint`, that of the cache at `servers`, and `default`.
    pub(crate) async fn find_mirror(
        &self,
        hub_endpoint: Option<&str>,
        servers: &[Site],
        default: &str,
    ) -> Result<Site, Error> {
        // HF_ENDPOINT may also name a hub, and the default port may belong to any program.
        if let Some(site) = self.if_mirror(hub_endpoint).await {
            return Ok(site);
        }
        match self.find_any(servers, Api::Mirror).await {
            Ok(site) => Ok(site),
            Err(error) => self.if_mirror(Some(default)).await.ok_or(error),
        }
    }

    async fn if_mirror(&self, url: Option<&str>) -> Option<Site> {
        let site = Site::of_url(url?)?;
        let server = self.identify(&site).await.ok()?;
        (server.api() == Some(Api::Mirror)).then_some(site)
    }
}

/// Returns the numbers under which a client may reach the port `wanted`, the likeliest first.
fn candidates(ports: Ports, wanted: Api, is_tls: bool) -> Vec<u16> {
    let all = match wanted {
        // The operator's Service, or a load balancer that ends TLS, serves it under the number of the plain port.
        Api::Redis if is_tls => [ports.rediss, ports.redis],
        Api::Redis => [ports.redis, None],
        Api::S3 => [ports.s3, None],
        Api::Mirror => [ports.mirror, None],
    };
    all.into_iter().flatten().collect()
}
