//! Collects the files about a cache that an address names.

use std::{net::SocketAddr, time::Duration};

use anyhow::{Context, Result, ensure};
use infinicache_remote::LeaderClient;
use infinicache_wire::cache_report::CacheReport;
use tokio::net::lookup_host;

use super::{Archive, LOG_BYTES};
use crate::{connect::Servers, detached::Detached, http};

const PAGE_TIMEOUT: Duration = Duration::from_secs(10);

impl Archive {
    /// Adds the state of each cache that `servers` select. Its metrics are at `admin_port` of the same host.
    pub async fn add_caches(&mut self, servers: &Servers, admin_port: u16) {
        // The log matters most if the cache has stopped.
        for port in servers.local_ports() {
            let log = Detached::on(port).and_then(|cache| cache.end_of_log(LOG_BYTES));
            self.add(&format!("up-{port}.log"), log);
        }
        let proxies = match servers.proxies().await {
            Ok(proxies) => proxies,
            Err(error) => return self.add("cache", Err(error)),
        };
        let pools = proxies.pools().await;
        for (number, (leader, (_, pool))) in proxies.all().iter().zip(pools).enumerate() {
            let file = |name| format!("cache-{number}/{name}");
            let epoch = pool.as_ref().map_or(0, |pool| pool.epoch);
            self.add_json(&file("pool.json"), pool);
            self.add_json(&file("pins.json"), leader.pins().await);
            self.add(&file("info.txt"), leader.control().info("everything").await);
            match report(leader, admin_port, epoch).await {
                Ok((admin, report)) => {
                    self.add_report(&file("report.json"), anyhow::Ok(report));
                    self.add(&file("metrics.txt"), page(admin, "/metrics").await);
                }
                Err(error) => {
                    let error = error.context("give the leader's admin port with --admin-port");
                    self.add(&file("metrics.txt"), Err(error));
                }
            }
        }
    }
}

/// Returns the address of the leader's admin port, and its report.
async fn report(leader: &LeaderClient, port: u16, epoch: u64) -> Result<(SocketAddr, CacheReport)> {
    let addresses = Vec::from_iter(lookup_host(leader.address()).await?);
    // `up` listens on IPv4, and `localhost` may list IPv6 first.
    let address = addresses.iter().min_by_key(|address| address.is_ipv6());
    let admin = SocketAddr::new(address.context("the name has no address")?.ip(), port);
    let report: CacheReport = serde_json::from_str(&page(admin, "/report").await?)?;
    ensure!(report.epoch == epoch, "{admin} belongs to another proxy");
    Ok((admin, report))
}

async fn page(admin: SocketAddr, path: &str) -> Result<String> {
    let response = http::get(admin, path, PAGE_TIMEOUT).await;
    let (status, body) = response.with_context(|| format!("cannot get http://{admin}{path}"))?;
    ensure!(status.is_success(), "http://{admin}{path} replied {status}");
    Ok(String::from_utf8_lossy(&body).into_owned())
}
