//! The addresses at which a client reaches a gateway or a mirror.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use tokio::sync::OnceCell;

use super::options::BucketOptions;
use crate::{
    address::{
        probe::{Api, Dialer, Server},
        search::DEFAULT_MIRROR,
        site::Site,
    },
    error::{Error, ErrorKind},
};

/// The configured addresses of one cache.
#[derive(Debug)]
pub(super) struct Addresses {
    pub(super) sites: Vec<Site>,
    pub(super) dialer: Dialer,
    mirror_url: Option<String>,
    hub_endpoint: Option<String>,
    found_mirror: OnceCell<String>,
}

impl Addresses {
    pub(super) fn new(sites: Vec<Site>, options: &BucketOptions) -> Self {
        Self {
            sites,
            dialer: Dialer::new(options.authorities.clone(), options.deadline),
            mirror_url: options.mirror_url.clone(),
            hub_endpoint: options.hub_endpoint.clone(),
            found_mirror: OnceCell::new(),
        }
    }

    pub(super) async fn mirror_url(&self) -> Result<&str, Error> {
        if let Some(url) = &self.mirror_url {
            return Ok(url);
        }
        let find = async || {
            let hub = self.hub_endpoint.as_deref();
            let finding = self.dialer.find_mirror(hub, &self.sites, DEFAULT_MIRROR);
            Box::pin(finding).await.map(|site| site.to_string())
        };
        Ok(self.found_mirror.get_or_try_init(find).await?)
    }

    /// Returns whether the mirror may turn out to use TLS.
    fn may_have_tls_mirror(&self) -> bool {
        let is_tls = |url: &String| Site::of_url(url).is_some_and(|site| site.is_tls);
        match &self.mirror_url {
            Some(url) => is_tls(url),
            None => self.hub_endpoint.iter().any(is_tls) || self.sites.iter().any(|it| it.is_tls),
        }
    }
}

/// A way to reach a proxy, a front or their load balancer.
#[derive(Debug)]
pub(super) enum Endpoint {
    /// A configured address, which may name any port.
    Given {
        site: Site,
        /// True while a URL is taken for the right port, which saves a request.
        is_assumed: AtomicBool,
        /// True if the URL is used as it is unless the server proves to be another port of a cache.
        is_trusted: bool,
        found: OnceCell<Site>,
    },
    /// The mirror that follows from the addresses of a cache.
    MirrorOf(Arc<Addresses>),
}

impl Endpoint {
    pub(super) fn new(site: Site, options: &BucketOptions) -> Self {
        let is_trusted = site.is_http && !options.requires_cache;
        Self::Given {
            is_assumed: is_trusted.into(),
            is_trusted,
            site,
            found: OnceCell::new(),
        }
    }

    pub(super) fn is_tls(&self) -> bool {
        match self {
            Self::Given { site, .. } => site.is_tls,
            Self::MirrorOf(addresses) => addresses.may_have_tls_mirror(),
        }
    }

    /// Returns the port for requests, and whether it is only assumed to be the right one.
    pub(super) async fn site(&self, addresses: &Addresses) -> Result<(Site, bool), Error> {
        match self {
            Self::MirrorOf(cache) => Ok((Site::parse(cache.mirror_url().await?)?, false)),
            Self::Given {
                site, is_assumed, ..
            } if is_assumed.load(Relaxed) => Ok((site.clone(), true)),
            Self::Given {
                site,
                found,
                is_trusted,
                ..
            } => {
                let found =
                    found.get_or_try_init(|| Box::pin(find_gateway(site, *is_trusted, addresses)));
                Ok((found.await?.clone(), false))
            }
        }
    }

    /// Makes the next connection ask the server which port it is.
    pub(super) fn stop_assuming(&self) {
        if let Self::Given { is_assumed, .. } = self {
            is_assumed.store(false, Relaxed);
        }
    }
}

async fn find_gateway(site: &Site, is_trusted: bool, addresses: &Addresses) -> Result<Site, Error> {
    let dialer = &addresses.dialer;
    let server = match dialer.identify(site).await {
        // An ingress may refuse the question, and still pass on requests for objects.
        Ok(Server::Other(_)) if is_trusted => return Ok(site.clone()),
        Err(error) if is_trusted && !error.is_retryable() => return Ok(site.clone()),
        server => server?,
    };
    // Beside a forwarded Redis port, a given URL is more reliable than the server's own number.
    if let Server::Cache {
        api: Api::Redis,
        is_mapped: true,
        ..
    } = server
    {
        let urls = Vec::from_iter(addresses.sites.iter().filter(|it| it.is_http).cloned());
        if !urls.is_empty() {
            return dialer.find_any(&urls, Api::S3).await;
        }
    }
    dialer.follow(site, server, Api::S3).await
}

/// Returns the error of a request that went to the wrong port and had no effect. Its retry finds the right one.
pub(super) fn misdirected(site: &Site) -> Error {
    Error::new(ErrorKind::Contended, format!("{site} is not an S3 port"))
}
