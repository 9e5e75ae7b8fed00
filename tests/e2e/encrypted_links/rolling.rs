//! Changes the mode and the secret of a cache under load, as an operator does.

use std::{
    fs,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
};

use infinicache::http;
use infinicache_client::ClientOptions;
use infinicache_wire::{
    LinkEncryption::{self, Off, Prefer, Require},
    cache_report::{CacheReport, LinkReport},
};
use rustix::process::Signal;
use tokio::process::{Child, Command};

use super::{local, report};
use crate::{
    cluster::{Certificates, SECRET, WAIT_TIMEOUT, until},
    fronts::Front,
    processes::{kill, ports},
    scratch::Scratch,
    values::Value,
};

/// Two proxies and three nodes, which share a secret file.
struct Pool {
    files: Scratch,
    tls: Certificates,
    /// The plain, TLS, admin and peer port of each proxy.
    proxy_ports: [[u16; 4]; 2],
    node_ports: [u16; 3],
    /// The number of rounds that the load has completed.
    rounds: AtomicU32,
}

impl Drop for Pool {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.logged());
        }
    }
}

impl Pool {
    fn spawn(&self, line: &str) -> Child {
        let log = fs::File::options()
            .append(true)
            .create(true)
            .open(self.files.0.join("log"));
        Command::new(crate::outside::infinicache())
            .args(line.split(' '))
            .args(["--secret-file=secret", "--log=info"])
            .stderr(log.unwrap())
            .current_dir(&self.files.0)
            .kill_on_drop(true)
            .spawn()
            .unwrap()
    }

    fn logged(&self) -> String {
        fs::read_to_string(self.files.0.join("log")).unwrap()
    }

    fn write(&self, name: &str, text: &str) {
        let new = self.files.0.join("new");
        fs::write(&new, text).unwrap();
        fs::rename(new, self.files.0.join(name)).unwrap();
    }

    async fn start_proxy(&self, number: usize, mode: LinkEncryption) -> Child {
        let [plain, tls, admin, peer] = self.proxy_ports[number].map(local);
        let peers = self.proxy_ports.map(|it| local(it[3]).to_string());
        let nodes = self
            .node_ports
            .map(|it| format!("n{it}=http://{}", local(it)));
        let proxy = self.spawn(&format!(
            "proxy --encrypt-links={mode} --listen={plain} --admin-listen={admin} \
             --peer-listen={peer} --node-listen=127.0.0.1:0 --peers={} --nodes={} --tls-port={} \
             --tls-only --tls-cert-file=tls.crt --tls-key-file=tls.key --witness=file:witness \
             --data=2 --parity=1 --hot-cache-bytes=0B --failover-wait=100s",
            peers.join(","),
            nodes.join(","),
            tls.port(),
        ));
        until("the proxy is ready", async || {
            let page = http::get(admin, "/readyz", WAIT_TIMEOUT).await;
            page.ok().filter(|(status, _)| *status == 200)
        })
        .await;
        proxy
    }

    async fn until_reported(&self, what: &str, holds: impl Fn(&CacheReport) -> bool) {
        let [one, other] = self.proxy_ports.map(|it| local(it[2]));
        until(what, async || {
            report(one).await.or(report(other).await).filter(&holds)
        })
        .await;
    }

    /// Replaces one proxy after the other, and lets the load run after each.
    async fn roll(&self, proxies: &mut [Child; 2], mode: LinkEncryption) {
        for (number, proxy) in proxies.iter_mut().enumerate() {
            kill(proxy.id().unwrap().into(), Signal::TERM);
            until("the proxy exits", async || proxy.try_wait().unwrap()).await;
            *proxy = self.start_proxy(number, mode).await;
            let enough = self.rounds.load(Relaxed) + 5;
            until("the load continues", async || {
                (self.rounds.load(Relaxed) >= enough).then_some(())
            })
            .await;
        }
        let encrypted = LinkReport {
            mode,
            ..LinkReport::default()
        };
        self.until_reported("the step is complete", |it| match mode {
            Off => it.links.plain_nodes == 3,
            _ => it.links == encrypted,
        })
        .await;
    }

    /// Writes and reads with the library and through a front. Panics if any request fails.
    async fn load(&self) {
        let [one, other] = self
            .proxy_ports
            .map(|it| format!("rediss://{}", local(it[1])));
        let options = ClientOptions::default()
            .authorities(&self.tls.ca_file)
            .failover_wait(WAIT_TIMEOUT);
        let library = options.connect([one]).await.unwrap();
        let flags = [
            format!("--server={other}"),
            format!("--ca-file={}", self.tls.ca_file.display()),
        ];
        let front = Front::start_by(&flags, &[]).await;
        let mut redis = front.raw().await;
        let first = Value::new(0, 700_000);
        library.put("first", first.bytes()).await.unwrap();
        for round in 1.. {
            let value = Value::new(round, [1000, 300_000][round as usize % 2]);
            library.put("library", value.bytes()).await.unwrap();
            redis.set("redis", &value).await;
            value.assert_is(&library.get("redis").await.unwrap());
            let length = redis.begin_get("library").await.unwrap();
            assert_eq!(redis.end_get(length, async || {}).await, value);
            first.assert_is(&library.get("first").await.unwrap());
            self.rounds.store(round, Relaxed);
        }
    }
}

/// Runs `change` on the proxies of a cache under load. The nodes are never restarted.
async fn under_load(mode: LinkEncryption, change: impl AsyncFnOnce(&Pool, &mut [Child; 2])) {
    let files = Scratch::new(&format!("links-{mode}"));
    let pool = Pool {
        tls: Certificates::new(&files.0),
        files,
        proxy_ports: [ports(), ports()],
        node_ports: ports(),
        rounds: AtomicU32::new(0),
    };
    pool.write("secret", SECRET);
    let node = |port| format!("node --name=n{port} --port={port} --memory=64MiB");
    let _nodes = pool.node_ports.map(|it| pool.spawn(&node(it)));
    let mut proxies = [
        pool.start_proxy(0, mode).await,
        pool.start_proxy(1, mode).await,
    ];
    let changing = async {
        until("the load runs", async || {
            (pool.rounds.load(Relaxed) > 0).then_some(())
        })
        .await;
        change(&pool, &mut proxies).await;
    };
    tokio::select! {
        () = pool.load() => unreachable!(),
        () = changing => println!("{} requests", 5 * pool.rounds.load(Relaxed)),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switching_on_and_off_fails_no_request() {
    under_load(Off, async |pool, proxies| {
        for mode in [Prefer, Require, Prefer, Off] {
            pool.roll(proxies, mode).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secret_is_rotated_without_a_restart() {
    const NEW: &str = "the next secret of the tests";
    under_load(Require, async |pool, proxies| {
        pool.write("secret-previous", SECRET);
        pool.write("secret", NEW);
        pool.until_reported("the leader has the new secret", |it| it.uses(NEW))
            .await;
        // Five processes, of which the leader reads the file twice.
        until("all have reloaded it", async || {
            (pool.logged().matches("file_reloaded").count() >= 6).then_some(())
        })
        .await;
        fs::remove_file(pool.files.0.join("secret-previous")).unwrap();
        // New proxies know only the new secret, and must link to the processes that kept running.
        pool.roll(proxies, Require).await;
    })
    .await;
}
