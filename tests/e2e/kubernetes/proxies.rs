//! A pair of replicas on a [`Platform`] that tests can start and kill individually.

use std::{
    net::{Ipv4Addr, SocketAddr},
    process::{ExitStatus, Stdio},
};

use infinicache::http;
use infinicache_wire::cache_report::CacheReport;
use tokio::process::{Child, Command};

use super::{SECRET, platform::Platform};
use crate::{
    cluster::{WAIT_TIMEOUT, until},
    exposition::Metrics,
    processes::ports,
    resp::Raw,
};

/// A proxy, which keeps its addresses when it is restarted.
pub(super) struct Proxy {
    command: Command,
    process: Option<Child>,
    redis: SocketAddr,
    admin: SocketAddr,
    peers: [SocketAddr; 2],
    /// The ports that it opens if it has buckets, and a certificate.
    pub(super) s3: SocketAddr,
    pub(super) tls: SocketAddr,
}

impl Proxy {
    /// Starts a leader and a follower with these variables, and waits until both are ready.
    pub(super) async fn pair(platform: &Platform, variables: &[(&str, &str)]) -> [Self; 2] {
        let peers = ports::<2>().map(local);
        let mut pair = peers.map(|own| Self::new(platform, Some(own), peers, variables));
        for proxy in &mut pair {
            proxy.start().await;
        }
        if !pair[0].leads().await {
            pair.reverse();
        }
        pair
    }

    /// Starts a front for this proxy's pair, and waits until it is ready.
    pub(super) async fn front(&self, platform: &Platform, variables: &[(&str, &str)]) -> Self {
        let mut front = Self::new(platform, None, self.peers, variables);
        front.start().await;
        front
    }

    /// Creates a replica with the peer address `own`, or a front.
    fn new(
        platform: &Platform,
        own: Option<SocketAddr>,
        [one, other]: [SocketAddr; 2],
        variables: &[(&str, &str)],
    ) -> Self {
        let [redis, admin, nodes, s3, tls] = ports().map(local);
        let mut command = Command::new(crate::outside::infinicache());
        match own {
            Some(own) => command
                .args(["proxy", "--discover=kubernetes", "--namespace=infinicache"])
                .arg("--witness=kubernetes:infinicache")
                .arg(format!("--peer-listen={own}"))
                .env("KUBECONFIG", platform.api.kubeconfig()),
            None => command.args(["proxy", "--front-only"]),
        };
        if variables
            .iter()
            .any(|it| it.0 == "INFINICACHE_TLS_CERT_FILE")
        {
            command.arg(format!("--tls-port={}", tls.port()));
        }
        command
            .env("INFINICACHE_S3_PORT", s3.port().to_string())
            .arg(format!("--peers={one},{other}"))
            .arg(format!("--listen={redis}"))
            .arg(format!("--admin-listen={admin}"))
            .arg(format!("--node-listen={nodes}"))
            .env("INFINICACHE_SECRET", SECRET)
            .env("INFINICACHE_NODE_MEMORY", "48MiB")
            .env("INFINICACHE_FAILOVER_WAIT", "100s")
            .env("INFINICACHE_LOG", "info,kube_client=off")
            .envs(variables.iter().copied())
            .stdin(Stdio::null())
            .stderr(platform.log("proxy"))
            .kill_on_drop(true);
        Self {
            command,
            process: None,
            redis,
            admin,
            peers: [one, other],
            s3,
            tls,
        }
    }

    /// Starts the process, and waits until it is ready.
    pub(super) async fn start(&mut self) {
        self.process = Some(self.command.spawn().unwrap());
        self.until_readiness(200).await;
    }

    /// Restarts the process with additional variables, without waiting for it.
    pub(super) async fn restart_with(&mut self, variables: &[(&str, &str)]) {
        self.kill().await;
        self.command.envs(variables.iter().copied());
        self.process = Some(self.command.spawn().unwrap());
    }

    pub(super) async fn kill(&mut self) {
        self.process
            .take()
            .expect("the proxy is running")
            .kill()
            .await
            .unwrap();
    }

    pub(super) async fn until_exit(&mut self) -> ExitStatus {
        let process = self.process.as_mut().expect("the proxy is running");
        let exit = tokio::time::timeout(WAIT_TIMEOUT, process.wait()).await;
        exit.expect("the proxy exits").unwrap()
    }

    pub(super) fn pid(&self) -> u64 {
        let process = self.process.as_ref().and_then(Child::id);
        process.expect("the proxy is running").into()
    }

    /// Waits until `/readyz` returns this status.
    pub(super) async fn until_readiness(&self, expected: u16) {
        until("/readyz returns the expected status", async || {
            let (status, _) = http::get(self.admin, "/readyz", WAIT_TIMEOUT).await.ok()?;
            (status == expected).then_some(())
        })
        .await;
    }

    /// Waits until it serves as the leader, and returns its report.
    pub(super) async fn until_leading(&self) -> CacheReport {
        until("the proxy is the leader", async || {
            // A follower's report is a placeholder, and is marked as closed.
            let is_leader = self.leads().await;
            Some(self.report().await).filter(|it| is_leader && it.closed.is_none())
        })
        .await
    }

    pub(super) async fn leads(&self) -> bool {
        let metrics = self.metrics().await;
        metrics.of("infinicache_replica_role", "role", "leader") == 1.0
    }

    pub(super) async fn connect(&self) -> Raw {
        Raw::connect(self.redis).await
    }

    pub(super) async fn report(&self) -> CacheReport {
        serde_json::from_str(&self.page("/report").await).unwrap()
    }

    pub(super) async fn metrics(&self) -> Metrics {
        Metrics::parse(&self.page("/metrics").await).unwrap()
    }

    async fn page(&self, path: &str) -> String {
        let (_, page) = http::get(self.admin, path, WAIT_TIMEOUT).await.unwrap();
        String::from_utf8(page.to_vec()).unwrap()
    }
}

fn local(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}
