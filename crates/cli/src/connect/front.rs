//! Creates the clients with which a front reaches its cache.

use std::{num::NonZero, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use infinicache_engine::{Budget, HotCache};
use infinicache_remote::{Address, LeaderClient, ProxyOptions};
use infinicache_socket::tls::TlsClient;
use infinicache_wire::Secret;

use super::{Servers, server::Server};
use crate::exit::ExitReason;

/// Buffer memory for all clients of a front.
const FRONT_BUDGET: usize = 256 << 20;

/// A front's maximum backoff for an unreachable proxy. It is short because clients are waiting.
const FRONT_PAUSE: Duration = Duration::from_millis(500);

impl Servers {
    /// Replaces the addresses with those of the Redis ports, which [`Self::pool`] needs.
    ///
    /// # Errors
    ///
    /// If there are only URLs of HTTP ports, and they do not lead to a Redis port now.
    pub async fn locate_for_front(&mut self) -> Result<()> {
        // A front's AWS_ENDPOINT_URL names its origin.
        if self.given.is_empty() {
            self.given.push(Server::local());
        }
        let located = self.locate().await;
        let located = located
            .context("a front starts without its cache only if --server names the Redis port")?;
        self.given = located.into_iter().map(Server::Redis).collect();
        Ok(())
    }

    fn proxy_options(&self) -> Result<ProxyOptions> {
        Ok(ProxyOptions {
            login: self.login()?,
            deadline: self.timeout,
            encryption: self.encrypt_links.into(),
            ..ProxyOptions::default()
        })
    }

    /// Returns what a front needs: the address of one proxy, a handle to it that does not use
    /// `secret`, and a function that connects to any proxy of the same cache.
    ///
    /// # Errors
    ///
    /// If there are several addresses, a database is selected, or the files cannot be read.
    pub fn pool(
        &self,
        secret: Option<Secret>,
        hot_cache: HotCache,
        lease_threshold: Option<NonZero<u32>>,
    ) -> Result<(
        Address,
        LeaderClient,
        impl Fn(Address) -> LeaderClient + use<>,
    )> {
        let [Server::Redis(address)] = &self.servers()[..] else {
            bail!(
                "a front serves a single cache, but --server has {} addresses",
                self.given.len()
            );
        };
        ensure!(
            address.database() == 0,
            ExitReason::Invalid(
                "a front serves all databases: its clients choose one with SELECT".into()
            )
        );
        ensure!(
            self.encrypt_links.is_off() || address.is_tls() || secret.is_some(),
            ExitReason::Invalid(
                "--encrypt-links requires the pool secret, or a rediss:// address".into()
            )
        );
        let tls = if address.is_tls() {
            Some(TlsClient::new(self.ca_file.as_deref())?)
        } else {
            None
        };
        let options = ProxyOptions {
            max_backoff: FRONT_PAUSE,
            ..self.proxy_options()?
        };
        let budget = Budget::new(FRONT_BUDGET);
        let probe = LeaderClient::new(address.clone(), &options, tls.as_ref(), budget.clone());
        let options = ProxyOptions {
            secret,
            hot_cache: Some(hot_cache),
            lease_threshold,
            ..options
        };
        let reach = move |at| LeaderClient::new(at, &options, tls.as_ref(), budget.clone());
        Ok((address.clone().with_database(0), probe, reach))
    }

    /// Returns the client for the HTTP ports of a front, which finds the next leader by itself.
    /// Call [`Self::pool`] first, which validates the addresses.
    ///
    /// # Errors
    ///
    /// If the files cannot be read.
    pub fn gateway_client(
        &self,
        at: Address,
        secret: Option<Secret>,
        hot_cache: HotCache,
        lease_threshold: Option<NonZero<u32>>,
        failover_wait: Duration,
        connections: usize,
    ) -> Result<LeaderClient> {
        let tls = at.is_tls().then(|| TlsClient::new(self.ca_file.as_deref()));
        let options = ProxyOptions {
            connections,
            max_backoff: FRONT_PAUSE,
            secret,
            hot_cache: Some(hot_cache),
            lease_threshold,
            ..self.proxy_options()?
        };
        let (tls, budget) = (tls.transpose()?, Budget::new(FRONT_BUDGET));
        let client = LeaderClient::with_failover(at, &options, tls.as_ref(), budget, failover_wait);
        Ok(client)
    }
}
