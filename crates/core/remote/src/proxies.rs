//! One proxy or several, each with a cache of its own.

use std::{io, path::PathBuf, sync::Arc};

use futures_util::future::join_all;
use infinicache_engine::{Budget, Error};
use infinicache_host::task;
use infinicache_socket::tls::TlsClient;
use infinicache_wire::control::PoolStatus;

use crate::{
    address::Address,
    error_reply::is_plain_redis,
    hash_ring::HashRing,
    proxy::{Proxy, ProxyOptions},
};

/// Proxies of which each owns part of the keys. Clones are handles to the same.
///
/// Who owns a key follows from their names: others who are given the same ones agree.
#[derive(Clone, Debug)]
pub struct ProxySet(Arc<ProxySetInner>);

#[derive(Debug)]
struct ProxySetInner {
    proxies: Vec<Proxy>,
    ring: HashRing,
    budget: Budget,
}

impl ProxySet {
    /// Connects to the proxies at these addresses, and buffers at most `budget` bytes at once.
    /// `authorities` is a file with those that sign certificates, for addresses under TLS.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`] if there is no address or one is a plain Redis, and what went wrong with
    /// the first if none can be reached.
    pub async fn connect(
        mut addresses: Vec<Address>,
        options: ProxyOptions,
        authorities: Option<PathBuf>,
        budget: usize,
    ) -> Result<Self, Error> {
        addresses.sort_unstable_by(|one, other| one.as_str().cmp(other.as_str()));
        addresses.dedup_by(|one, other| one.as_str() == other.as_str());
        let budget = Budget::new(budget);
        let ring = HashRing::new(addresses.iter().map(Address::as_str));
        let tls = if addresses.iter().any(Address::is_tls) {
            Some(tls(authorities).await?)
        } else {
            None
        };
        // A hibernating cache may have to start its proxies before it answers `AUTH` or `SELECT`.
        let proxy = |at| {
            Proxy::with_setup_timeout(at, &options, tls.as_ref(), budget.clone(), options.deadline)
        };
        let proxies: Vec<Proxy> = addresses.into_iter().map(proxy).collect();

        let views = join_all(proxies.iter().map(Proxy::fetch_status)).await;
        // Even one is fatal: `SCAN` and `DEL` would succeed there, on another application's keys.
        for (proxy, view) in proxies.iter().zip(&views) {
            if view.as_ref().is_err_and(is_plain_redis) {
                let address = proxy.address();
                let reason = format!("{address} is a plain Redis server, not infinicache");
                return Err(Error::Refused(reason));
            }
        }
        if views.iter().all(Result::is_err) {
            let none = Error::Refused("the address of a proxy is needed".into());
            return Err(views.into_iter().find_map(Result::err).unwrap_or(none));
        }
        Ok(Self(Arc::new(ProxySetInner {
            proxies,
            ring,
            budget,
        })))
    }

    /// All of them, in the order of their names.
    pub fn all(&self) -> &[Proxy] {
        &self.0.proxies
    }

    /// The one that owns a key.
    pub fn owner(&self, key: &[u8]) -> &Proxy {
        let owner = self.0.ring.owner(key).expect("there is a proxy");
        &self.0.proxies[owner]
    }

    /// The pool of each, beside its address.
    pub async fn pools(&self) -> Vec<(String, Result<PoolStatus, Error>)> {
        let view = async |proxy: &Proxy| {
            let view = proxy.fetch_status().await;
            (proxy.address().to_owned(), view.map(|view| (*view).clone()))
        };
        join_all(self.0.proxies.iter().map(view)).await
    }

    /// A section of the `INFO` of each, beside its address.
    ///
    /// # Errors
    ///
    /// What kept one of them from answering.
    pub async fn info(&self, section: &'static str) -> Result<Vec<(&str, String)>, Error> {
        let mut all = Vec::new();
        for proxy in &self.0.proxies {
            all.push((proxy.address(), proxy.control().info(section).await?));
        }
        Ok(all)
    }

    /// Waits until all have heard which reads have ended and which writes were given up.
    pub async fn told(&self) {
        join_all(self.0.proxies.iter().map(Proxy::told)).await;
    }

    /// Bytes that all operations together hold in buffers now.
    pub fn buffered_bytes(&self) -> usize {
        self.0.budget.used()
    }
}

/// What proxies under TLS have to prove.
async fn tls(authorities: Option<PathBuf>) -> Result<TlsClient, Error> {
    let reading = task::spawn_blocking(move || TlsClient::new(authorities.as_deref())).await;
    let read = reading.map_err(io::Error::other).flatten();
    read.map_err(|error| Error::Refused(error.to_string()))
}
