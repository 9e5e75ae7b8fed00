//! Requests to a web server: credentials and redirects.

use std::{
    collections::VecDeque,
    fmt,
    time::{Duration, Instant, UNIX_EPOCH},
};

use async_trait::async_trait;
use hyper::{
    HeaderMap, Method, StatusCode,
    header::{
        ACCEPT_ENCODING, CONNECTION, IF_MATCH, IF_MODIFIED_SINCE, IF_NONE_MATCH, LOCATION, RANGE,
    },
};
use infinicache_host::clock;
use parking_lot::Mutex;
use url::Url;

use crate::{
    config::OriginSettings,
    error::OriginError,
    hosts::HostPattern,
    http::HttpPool,
    secrets::{self, SecretFile},
    source::{Request, Response, Source},
    template::WebLocation,
};

pub(crate) const MAX_REDIRECTS: usize = 10;

/// Returns the error for a request that is redirected more often than that.
pub(crate) fn too_many_redirects() -> OriginError {
    OriginError::InvalidResponse(format!(
        "too many redirects from the origin: the limit is {MAX_REDIRECTS}"
    ))
}

/// How many redirect targets are remembered, and for how long.
const MAX_LINKS: usize = 256;
const LINK_TTL: Duration = Duration::from_secs(300);

/// The last second that an HTTP date can express.
const MAX_DATE: u64 = 253_402_300_799;

pub(crate) struct WebServer {
    pool: HttpPool,
    location: WebLocation,
    redirect_hosts: Vec<HostPattern>,
    token_file: Option<SecretFile>,
    headers_file: Option<SecretFile>,
    /// Where objects were last found after redirects, oldest first. Hubs limit the requests for
    /// such links much more strictly than the downloads.
    links: Mutex<VecDeque<(String, Instant, Target)>>,
}

#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) url: Url,
    /// Whether no redirect so far has left the origin's own server.
    pub(crate) gets_credentials: bool,
}

impl Target {
    /// Returns the target of a redirect, if it is on the server of `own` or on one of `hosts`.
    pub(crate) fn follow(
        &self,
        location: &[u8],
        own: &Url,
        hosts: &[HostPattern],
    ) -> Result<Self, OriginError> {
        let refused =
            |to: &str| OriginError::InvalidResponse(format!("the origin redirects to {to}"));
        let url = str::from_utf8(location).ok();
        let mut url = url
            .and_then(|it| self.url.join(it).ok())
            .filter(|it| matches!(it.scheme(), "http" | "https"))
            .filter(|it| it.username().is_empty() && it.password().is_none())
            .ok_or_else(|| refused("an invalid URL"))?;
        url.set_fragment(None);
        if self.url.scheme() == "https" && url.scheme() == "http" {
            return Err(refused("http:// from https://"));
        }
        // With default ports, this also covers the step from http:// to https://.
        let is_own = url.origin() == own.origin()
            || url.host() == own.host() && url.port().is_none() && own.port().is_none();
        if !is_own && !hosts.iter().any(|it| it.matches(&url)) {
            return Err(OriginError::config(format!(
                "the origin redirects to another host: to allow it, set --origin-redirect-host {}",
                url.authority()
            )));
        }
        Ok(Self {
            url,
            gets_credentials: self.gets_credentials && is_own,
        })
    }
}

impl WebServer {
    pub(crate) fn new(
        location: WebLocation,
        settings: &OriginSettings,
        pool: HttpPool,
    ) -> Result<Self, OriginError> {
        let server = Self {
            pool,
            location,
            redirect_hosts: settings.redirect_hosts.clone(),
            token_file: SecretFile::new("origin-token-file", settings.token_file.as_ref()),
            headers_file: SecretFile::new("origin-headers-file", settings.headers_file.as_ref()),
            links: Mutex::default(),
        };
        if let Some(file) = &server.headers_file {
            secrets::add_headers(&file.read_at_start()?, &mut HeaderMap::new())?;
        }
        if let Some(file) = &server.token_file {
            secrets::add_token(&file.read_at_start()?, &mut HeaderMap::new())?;
        }
        Ok(server)
    }

    async fn credentials(&self) -> Result<HeaderMap, OriginError> {
        let mut headers = HeaderMap::new();
        if let Some(file) = &self.headers_file {
            secrets::add_headers(&file.read().await?, &mut headers)?;
        }
        if let Some(file) = &self.token_file {
            secrets::add_token(&file.read().await?, &mut headers)?;
        }
        Ok(headers)
    }

    async fn send_to(&self, target: &Target, request: &Request) -> Result<Response, OriginError> {
        let range = request.range_header();
        let since = request.if_modified_since.map(|seconds| {
            httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(seconds.min(MAX_DATE)))
        });
        let method = if request.is_head {
            Method::HEAD
        } else {
            Method::GET
        };
        let mut builder = hyper::Request::builder()
            .method(method)
            .uri(target.url.as_str());
        for (name, value) in [
            (ACCEPT_ENCODING, Some("identity")),
            (RANGE, range.as_deref()),
            (IF_MATCH, request.if_match.as_deref()),
            (IF_NONE_MATCH, request.if_none_match.as_deref()),
            (IF_MODIFIED_SINCE, since.as_deref()),
            (CONNECTION, request.is_recheck.then_some("close")),
        ] {
            if let Some(value) = value {
                builder = builder.header(name, value);
            }
        }
        let mut outgoing = builder.body(()).map_err(|error| {
            OriginError::InvalidResponse(format!("cannot build a request to the origin: {error}"))
        })?;
        if target.gets_credentials {
            outgoing.headers_mut().extend(self.credentials().await?);
        }
        self.pool.fetch(outgoing).await
    }

    /// Sends `request` to a `url` of this server, and follows the redirects that lack `final_header`.
    /// Returns the last response, and the target of the last redirect.
    pub(crate) async fn fetch(
        &self,
        url: Url,
        request: &Request,
        final_header: Option<&str>,
    ) -> Result<(Response, Option<Target>), OriginError> {
        let mut target = Target {
            url,
            gets_credentials: true,
        };
        for redirects in 0..=MAX_REDIRECTS {
            let response = self.send_to(&target, request).await?;
            let is_followed = matches!(response.status().as_u16(), 301..=303 | 307 | 308)
                && final_header.is_none_or(|it| !response.headers().contains_key(it));
            let Some(location) = response.headers().get(LOCATION).filter(|_| is_followed) else {
                return Ok((response, (redirects > 0).then_some(target)));
            };
            target = self.follow(&target, location.as_bytes())?;
        }
        Err(too_many_redirects())
    }

    /// Returns the target of a redirect, if it may be followed.
    pub(crate) fn follow(&self, from: &Target, location: &[u8]) -> Result<Target, OriginError> {
        from.follow(location, &self.location.start, &self.redirect_hosts)
    }

    fn link(&self, name: &str) -> Option<Target> {
        let links = self.links.lock();
        let (_, at, target) = links.iter().find(|it| it.0 == name)?;
        (clock::now() < *at + LINK_TTL).then(|| target.clone())
    }

    fn set_link(&self, name: &str, target: Option<Target>) {
        let mut links = self.links.lock();
        links.retain(|it| it.0 != name);
        links.extend(target.map(|it| (name.to_owned(), clock::now(), it)));
        if links.len() > MAX_LINKS {
            links.pop_front();
        }
    }
}

/// Forgets an object's link when it is dropped, which also covers a request that times out.
struct UnconfirmedLink<'a>(&'a WebServer, Option<&'a str>);

impl UnconfirmedLink<'_> {
    fn confirm(&mut self) {
        self.1 = None;
    }
}

impl Drop for UnconfirmedLink<'_> {
    fn drop(&mut self) {
        if let Some(name) = self.1 {
            self.0.set_link(name, None);
        }
    }
}

#[async_trait]
impl Source for WebServer {
    async fn send(&self, request: &Request) -> Result<Response, OriginError> {
        let name = &request.name;
        // An old link may lead to an old version, so it cannot tell which one is current.
        if request.is_versioned
            && !request.is_recheck
            && let Some(target) = self.link(name)
        {
            let mut link = UnconfirmedLink(self, Some(name));
            // Servers report an expired link with many different statuses.
            if let Ok(response) = self.send_to(&target, request).await
                && (response.status().is_success()
                    || response.status() == StatusCode::TOO_MANY_REQUESTS)
            {
                link.confirm();
                return Ok(response);
            }
        }
        let (response, link) = self.fetch(self.location.url(name)?, request, None).await?;
        // A link may be signed for one method.
        if response.status().is_success() && !request.is_head {
            self.set_link(name, link);
        }
        Ok(response)
    }
}

impl fmt::Debug for WebServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WebServer").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        config::OriginConfig,
        template::{self, Location},
    };

    #[test]
    fn redirects_never_downgrade_or_carry_credentials_elsewhere() {
        for (scheme, location, gets_credentials) in [
            ("https", "/b", Some(true)),
            ("http", "https://hub.example/b", Some(true)),
            ("https", "//a.cdn.example/b", Some(false)),
            ("https", "http://hub.example/b", None),
            ("https", "http://a.cdn.example/b", None),
            ("https", "https://hub.example:8443/b", None),
            ("https", "https://hub.example@other.example/", None),
            ("https", "/\\other.example/", None),
            ("https", "file:///b", None),
        ] {
            let text = format!("{scheme}://hub.example/{{key}} origin-redirect-host=*.cdn.example");
            let config: OriginConfig = text.parse().unwrap();
            let Ok((Location::Web(web), _)) = template::parse(&config.template) else {
                panic!("{text}");
            };
            let from = Target {
                url: web.url("a").unwrap(),
                gets_credentials: true,
            };
            let server = WebServer::new(web, &config.settings, HttpPool::new(None)).unwrap();
            let target = server.follow(&from, location.as_bytes()).ok();
            let actual = target.map(|it| it.gets_credentials);
            assert_eq!(actual, gets_credentials, "{location}");
        }
    }
}
