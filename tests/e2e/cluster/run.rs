//! Finds and restarts the proxies that `up` supervises, and starts competing ones.

use std::{
    fs::File,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    process::Stdio,
    time::Duration,
};

use infinicache::http;
use infinicache_client::{Client, ClientOptions};
use infinicache_wire::cache_report::CacheReport;
use redis::aio::MultiplexedConnection;
use rustix::process::Signal;
use tokio::{
    process::{Child, Command},
    time,
};

use super::{Cluster, until};
use crate::{
    exposition::Metrics,
    processes::{kill, ports},
};

/// The pool secret for tests that start an additional proxy or front.
pub(crate) const SECRET: &str = "a secret that is only for tests";

impl Cluster {
    /// Kills the first proxy, and waits until its replacement is ready.
    pub(crate) async fn restart_proxy(&self) {
        let old = self.proxy().await;
        kill(old, Signal::KILL);
        until("the proxy is restarted", async || {
            let pid = self.activator_page("/proxy").await["pid"].as_u64();
            pid.filter(|pid| *pid != old)
        })
        .await;
        until("the proxy is ready", async || self.is_ready().await).await;
    }

    /// Returns all running proxies.
    pub(crate) async fn replicas(&self) -> Vec<Replica> {
        let page = self.activator_page("/proxies").await;
        let address = |of: &serde_json::Value| of.as_str()?.parse().ok();
        let replica = |of: &serde_json::Value| {
            Some(Replica {
                process: of["pid"].as_u64()?,
                redis: address(&of["redis"])?,
                admin: address(&of["admin"])?,
                s3: address(&of["s3"]),
                mirror: address(&of["mirror"]),
            })
        };
        page.as_array()
            .unwrap()
            .iter()
            .filter_map(replica)
            .collect()
    }

    /// Returns the plain or the TLS address of every proxy, whether it runs or not.
    pub(crate) async fn client_addresses(&self, is_tls: bool) -> Vec<SocketAddr> {
        let first = if is_tls { self.tls } else { self.redis };
        let count = self
            .activator_page("/proxies")
            .await
            .as_array()
            .unwrap()
            .len() as u16;
        let address = |number| SocketAddr::new(first.ip(), first.port() + 10 * number);
        (0..count).map(address).collect()
    }

    /// Waits for a proxy that is the leader, or is the only one and ready.
    pub(crate) async fn leader(&self) -> Replica {
        until("a proxy is the leader", async || self.find_leader().await).await
    }

    /// Returns the proxy that currently serves as the leader, if any.
    pub(crate) async fn find_leader(&self) -> Option<Replica> {
        for replica in self.replicas().await {
            let page = http::get(replica.admin, "/report", super::WAIT_TIMEOUT).await;
            let report = page
                .ok()
                .and_then(|(_, text)| serde_json::from_slice(&text).ok());
            if report.is_some_and(|it: CacheReport| it.closed.is_none()) {
                return Some(replica);
            }
        }
        None
    }

    /// Waits until the process `killed` is replaced and all `count` proxies are ready.
    pub(crate) async fn until_replaced(&self, killed: u64, count: usize) {
        until("all proxies are ready again", async || {
            let replicas = self.replicas().await;
            for replica in &replicas {
                let page = http::get(replica.admin, "/readyz", super::WAIT_TIMEOUT).await;
                page.ok()
                    .filter(|(status, _)| *status == 200 && replica.process != killed)?;
            }
            (replicas.len() == count).then_some(())
        })
        .await;
    }

    /// Waits until no proxy runs.
    pub(crate) async fn until_asleep(&self) {
        until("all proxies exit", async || {
            self.replicas().await.is_empty().then_some(())
        })
        .await;
    }

    /// Returns how often the first proxy was restarted.
    pub(crate) async fn proxy_restarts(&self) -> u64 {
        self.activator_page("/proxy").await["restarts"]
            .as_u64()
            .unwrap_or(0)
    }

    /// Returns `Some` if the first proxy is ready, for use with [`until`].
    pub(crate) async fn is_ready(&self) -> Option<()> {
        let page = http::get(self.admin, "/readyz", super::WAIT_TIMEOUT).await;
        page.ok().filter(|(status, _)| *status == 200).map(drop)
    }

    /// Starts a second, independent proxy for the same nodes, and waits until it serves requests.
    /// `env` adds environment variables.
    pub(crate) async fn another_proxy(&self, env: &[(&str, &str)]) -> Rival {
        let rival = self.start_another_proxy(env).await;
        until("the second proxy serves requests", async || {
            let mut redis = rival.try_redis().await.ok()?;
            let size = redis::cmd("DBSIZE").query_async::<u64>(&mut redis).await;
            size.ok().map(drop)
        })
        .await;
        rival
    }

    /// Starts a second, independent proxy for the same nodes, without waiting for it.
    pub(crate) async fn start_another_proxy(&self, env: &[(&str, &str)]) -> Rival {
        let [redis, admin] = ports();
        let nodes = self.nodes().await;
        let urls: Vec<String> = nodes
            .iter()
            .map(|node| format!("{0}=http://{1}/{0}", node.name, self.activator))
            .collect();
        let local = |port: u16| format!("127.0.0.1:{port}");
        let log = self.log.with_extension(format!("rival-{redis}.log"));
        let process = Command::new(crate::outside::infinicache())
            .arg("proxy")
            .env("INFINICACHE_LISTEN", local(redis))
            .env("INFINICACHE_ADMIN_LISTEN", local(admin))
            .env("INFINICACHE_NODE_LISTEN", local(0))
            .env("INFINICACHE_NODES", urls.join(","))
            .env("INFINICACHE_SECRET", SECRET)
            .env("INFINICACHE_LEASE", "2s")
            .envs(env.iter().copied())
            .stdin(Stdio::null())
            .stderr(File::create(&log).unwrap())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        Rival {
            process,
            log,
            redis,
            admin: SocketAddr::from((Ipv4Addr::LOCALHOST, admin)),
        }
    }
}

/// One of the proxies of a cache.
#[derive(Clone, Debug)]
pub(crate) struct Replica {
    pub(crate) process: u64,
    pub(crate) redis: SocketAddr,
    pub(crate) admin: SocketAddr,
    /// The addresses at which HTTP clients reach only this proxy.
    pub(crate) s3: Option<SocketAddr>,
    pub(crate) mirror: Option<SocketAddr>,
}

impl Replica {
    /// Connects the Rust client to this proxy only.
    pub(crate) async fn client(&self) -> Client {
        // A failover can take longer than the default 10 s on a busy machine.
        let options = ClientOptions::default().failover_wait(super::WAIT_TIMEOUT);
        options.connect([self.redis.to_string()]).await.unwrap()
    }

    /// Returns its metrics.
    pub(crate) async fn metrics(&self) -> Metrics {
        let page = http::get(self.admin, "/metrics", super::WAIT_TIMEOUT).await;
        Metrics::parse(std::str::from_utf8(&page.unwrap().1).unwrap()).unwrap()
    }

    /// Returns whether it reports itself as the leader within two seconds.
    pub(crate) async fn leads(&self) -> bool {
        let page = http::get(self.admin, "/metrics", Duration::from_secs(2)).await;
        let is_leader = |text: &[u8]| {
            let text = String::from_utf8_lossy(text);
            text.contains("infinicache_replica_role{role=\"leader\"} 1")
        };
        page.is_ok_and(|(_, text)| is_leader(&text))
    }
}

/// A proxy that competes with the one that `up` started.
pub(crate) struct Rival {
    process: Child,
    log: PathBuf,
    redis: u16,
    admin: SocketAddr,
}

impl Rival {
    /// Opens a connection with the `redis` crate.
    pub(crate) async fn redis(&self) -> MultiplexedConnection {
        self.try_redis().await.unwrap()
    }

    /// Waits for it to exit. Returns whether it succeeded, and its log.
    pub(crate) async fn wait_for_exit(mut self) -> (bool, String) {
        let status = time::timeout(super::WAIT_TIMEOUT, self.process.wait()).await;
        let status = status.expect("the proxy exits by itself").unwrap();
        (
            status.success(),
            std::fs::read_to_string(&self.log).unwrap(),
        )
    }

    /// Returns its metrics.
    pub(crate) async fn metrics(&self) -> Metrics {
        let page = http::get(self.admin, "/metrics", super::WAIT_TIMEOUT).await;
        let (_, text) = page.unwrap();
        Metrics::parse(std::str::from_utf8(&text).unwrap()).unwrap()
    }

    async fn try_redis(&self) -> redis::RedisResult<MultiplexedConnection> {
        let client = redis::Client::open(format!("redis://127.0.0.1:{}", self.redis))?;
        Cluster::connect(&client).await
    }
}
