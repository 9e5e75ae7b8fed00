//! Starts the plug-in, and stops it. Mounts outlive it, and a fill that it abandons resumes at its last batch.

use std::{fs, future::pending, path::Path, sync::Arc, time::Duration};

use anyhow::{Context, Result, ensure};
use axum::{Router, extract::State, routing::get};
use http::StatusCode;
use infinicache_daemon::{pages, units::format_size};
use infinicache_host::backoff::Backoff;
use infinicache_socket::Keepalive;
use kube::{Client, Config};
use rustix::fs::Mode;
use tokio::{
    net::UnixListener,
    sync::{Notify, watch},
    time,
};
use tracing::info;

use crate::{
    blocking::blocking,
    caches::Caches,
    driver::Driver,
    events::PodEvents,
    grpc::Services,
    messages::DRIVER,
    metrics::PluginMetrics,
    options::{Medium, PluginOptions},
    preparation::Preparer,
    store::{FileStore, unless_missing},
    taint,
    volumes::Volumes,
};

/// How often the plug-in checks the free space, and looks for volumes whose pods are gone. The kubelet checks the
/// space every 10 s.
const SWEEP_INTERVAL: Duration = Duration::from_secs(2);

/// The backoff after the kubelet has refused the plug-in.
const REGISTRATION_RETRY: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(60));

/// Serves the kubelet until `stopped` completes.
///
/// # Errors
///
/// Fails if the options are invalid, or if the store or a socket cannot be opened.
pub async fn run(options: PluginOptions, stopped: impl Future<Output = ()>) -> Result<()> {
    // Pods of any user must be able to read the directories, and only this user may connect to the socket.
    rustix::process::umask(Mode::from(0o022));
    let services = Arc::new(Services {
        driver: Arc::new(open_driver(&options)?),
        host: options.node_name,
        is_registered: watch::Sender::new(false),
        refused: Notify::new(),
    });

    let admin = infinicache_socket::listen(options.admin_listen, Keepalive::INTERNAL).await;
    let admin = admin.with_context(|| format!("cannot listen on {}", options.admin_listen))?;
    tokio::spawn(pages::serve(
        Arc::new(admin),
        routes(services.clone()),
        pending(),
    ));
    tokio::spawn(sweep(services.driver.clone()));
    if let Some(key) = options.startup_taint {
        let api = services.driver.events.api.clone();
        let api = api.context("--startup-taint requires a Kubernetes cluster")?;
        let is_registered = services.is_registered.subscribe();
        let host = services.host.clone();
        tokio::spawn(taint::remove(api, host, key, is_registered));
    }

    // The kubelet watches this directory, and registers whatever listens on a new socket there. It then sends the
    // percent-encoded path as the HTTP authority. That is only valid, and accepted by h2, as the part before an `@`.
    let socket = options
        .kubelet_dir
        .join(format!("plugins_registry/csi@{DRIVER}.sock"));
    let listener = listen(&socket)?;
    let limit = format_size(services.driver.store.totals().limit);
    info!(
        event = "started",
        limit,
        medium = options.medium.name(),
        "plug-in started"
    );
    tokio::select! {
        result = serve(services, &socket, listener) => result?,
        () = stopped => {}
    }
    fs::remove_file(&socket).with_context(|| format!("cannot remove {socket:?}"))
}

fn listen(socket: &Path) -> Result<UnixListener> {
    unless_missing(fs::remove_file(socket))
        .and_then(|()| UnixListener::bind(socket))
        .with_context(|| format!("cannot listen on {socket:?}: check --kubelet-dir"))
}

/// Serves the kubelet, and replaces the socket whenever that has refused the plug-in. Before version 1.36, it tries each
/// socket only once, and that attempt fails while the API server is down.
async fn serve(services: Arc<Services>, socket: &Path, mut listener: UnixListener) -> Result<()> {
    let mut backoff = REGISTRATION_RETRY;
    loop {
        let retry = async {
            services.refused.notified().await;
            backoff.sleep().await;
        };
        tokio::select! {
            result = services.clone().serve(listener) => {
                return result.context("cannot accept the kubelet's connections");
            }
            () = retry => listener = listen(socket)?,
        }
    }
}

fn open_driver(options: &PluginOptions) -> Result<Driver> {
    let limit = options.size_limit.map(|size| size.0);
    ensure!(
        options.medium != Medium::Memory || limit.is_some(),
        "--medium memory requires --size-limit"
    );
    for url in &options.allow_cache {
        let scheme = url.trim().split_once("://").unwrap_or_default().0;
        ensure!(
            ["http", "https"].contains(&&*scheme.to_ascii_lowercase()),
            "--allow-cache {url:?}: expected the http:// or https:// URL of an S3 or mirror port"
        );
    }
    // Outside a cluster, only the listed caches can be used.
    let api = match std::env::var_os("KUBERNETES_SERVICE_HOST") {
        Some(_) => {
            let config = Config::incluster().context("cannot find the Kubernetes API")?;
            Some(Client::try_from(config).context("invalid Kubernetes configuration")?)
        }
        None => None,
    };
    let failed = || format!("cannot open --store-dir {:?}", options.store_dir);
    let metrics = Arc::new(PluginMetrics::new());
    let volumes = Volumes::open(&options.store_dir, options.medium).with_context(failed)?;
    let reserve = options.keep_free_percent;
    let evicted = metrics.evicted.clone();
    let store = FileStore::open(volumes.store_root(), limit, reserve, evicted);
    let store = store.with_context(failed)?;
    let caches = Caches::new(&options.allow_cache, api.clone());
    let host = options.node_name.clone();
    let driver = Driver {
        pods: options.kubelet_dir.join("pods"),
        volumes,
        preparer: Arc::new(Preparer::new(caches, store.clone(), metrics.clone())),
        store,
        events: Arc::new(PodEvents { api, host }),
        metrics,
        slots: Default::default(),
    };
    driver.recover().with_context(failed)?;
    driver.sweep();
    Ok(driver)
}

async fn sweep(driver: Arc<Driver>) {
    loop {
        time::sleep(SWEEP_INTERVAL).await;
        let driver = driver.clone();
        blocking(move || driver.sweep()).await;
    }
}

fn routes(services: Arc<Services>) -> Router {
    let readiness = async |State(services): State<Arc<Services>>| {
        if *services.is_registered.borrow() {
            (StatusCode::OK, "ok\n")
        } else {
            let text = "the kubelet has not registered the plug-in: check volumes.kubeletDir\n";
            (StatusCode::SERVICE_UNAVAILABLE, text)
        }
    };
    let metrics = async |State(services): State<Arc<Services>>| {
        let driver = &services.driver;
        pages::metrics(driver.metrics.render(&driver.store.totals()))
    };
    Router::new()
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(readiness))
        .route("/metrics", get(metrics))
        .with_state(services)
}
