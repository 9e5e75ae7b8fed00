//! The doorman of a cluster: it answers for caches whose proxies are not there, each at a port of its
//! own, and has these started.
//!
//! It takes no operator for that: which cache has which port stands in its list of endpoints, and to
//! start proxies is to scale their Deployment.

use std::{
    collections::BTreeMap,
    future::pending,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, ensure};
use axum::{Router, http::StatusCode, routing::get};
use futures_util::future::{BoxFuture, select_ok};
use infinicache_daemon::{chain, process_metrics};
use infinicache_doorman::{Door, Lobby, Login, Sleeper};
use infinicache_host::task;
use infinicache_manifests::proxy::REDIS_PORT;
use infinicache_socket::{Keepalive, Listener, listen};
use kube::{
    Api, Client, ResourceExt,
    api::{DynamicObject, ListParams, Patch, PatchParams},
};
use serde_json::json;
use tokio::{sync::watch, time};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use crate::{
    desired::{
        access::TLS_PORT,
        doorman::{DOOR_LABEL, LOGIN},
    },
    kinds::Kind,
    names::{CACHE_LABEL, Names},
    observed::doormen::Doormen,
    proxies::ClusterProxies,
};

/// How often the lists of endpoints are read.
const READING: Duration = Duration::from_secs(2);

/// How often a proxy that starts is looked for.
const LOOKING: Duration = Duration::from_millis(200);

/// A cache that may sleep.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Guarded {
    names: Names,
    login: Login,
}

impl Guarded {
    fn read(door: &DynamicObject) -> Option<(u16, Self)> {
        let names = Names {
            cache: door.labels().get(CACHE_LABEL)?.clone(),
            namespace: door.namespace()?,
        };
        let login = door.annotations().get(LOGIN);
        let login = login.map_or(Login::Elsewhere, |text| Login::read(text));
        Some((Doormen::port(door)?, Self { names, login }))
    }
}

/// Answers for all caches that may sleep, for ever. Those who are in when it is dropped stay in the `lobby`.
pub async fn run(client: Client, admin: Listener, lobby: Lobby) {
    let (tell, has_read) = watch::channel(false);
    let metrics = lobby.metrics.clone();
    let ready = async move || {
        if *has_read.borrow() {
            (StatusCode::OK, "ready\n")
        } else {
            let why = "the API has not answered yet\n";
            (StatusCode::SERVICE_UNAVAILABLE, why)
        }
    };
    let pages = Router::new()
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(ready))
        .route(
            "/metrics",
            get(async move || infinicache_pages::metrics(process_metrics() + &metrics.render())),
        );
    let _pages = AbortOnDropHandle::new(task::spawn(async move {
        if let Err(error) = infinicache_pages::serve(Arc::new(admin), pages, pending()).await {
            warn!(%error, "the pages for operators are not served any more");
        }
    }));
    let mut doors = BTreeMap::new();
    loop {
        match guarded(&client).await {
            Ok(caches) => {
                follow(&mut doors, caches, &client, &lobby).await;
                tell.send_replace(true);
            }
            // Those that are known are served as they are.
            Err(error) => warn!(
                error = chain(&error),
                "the API does not tell which caches may sleep"
            ),
        }
        time::sleep(READING).await;
    }
}

async fn guarded(client: &Client) -> Result<BTreeMap<u16, Guarded>, kube::Error> {
    let api = Api::<DynamicObject>::all_with(client.clone(), &Kind::SLICE.resource());
    let doors = api.list(&ListParams::default().labels(DOOR_LABEL)).await?;
    // Of two that chose the same port, the first keeps it.
    let mut doors = doors.items;
    doors.sort_by_key(|door| std::cmp::Reverse((door.namespace(), door.name_any())));
    Ok(doors.iter().filter_map(Guarded::read).collect())
}

/// A port that is open.
type OpenDoor = (Guarded, AbortOnDropHandle<()>);

/// Opens ports that are new, and closes those that are no more. Those who are in stay.
async fn follow(
    doors: &mut BTreeMap<u16, OpenDoor>,
    caches: BTreeMap<u16, Guarded>,
    client: &Client,
    lobby: &Lobby,
) {
    doors.retain(|port, (guarded, _)| caches.get(port) == Some(guarded));
    for (port, guarded) in caches {
        if doors.contains_key(&port) {
            continue;
        }
        let listener = match anywhere(port).await {
            Ok(listener) => listener,
            Err(error) => {
                warn!(port, %error, "cannot listen");
                continue;
            }
        };
        let Names { cache, namespace } = &guarded.names;
        info!(port, cache, namespace, "a cache may sleep");
        let sleeper = Arc::new(ClusterCache {
            client: client.clone(),
            names: guarded.names.clone(),
            port: match guarded.login {
                Login::Tls => TLS_PORT,
                _ => REDIS_PORT,
            },
        });
        let door = Door::new(sleeper, guarded.login.clone(), lobby);
        let opened = task::spawn(async move { door.open(&listener).await });
        doors.insert(port, (guarded, AbortOnDropHandle::new(opened)));
    }
}

/// A listener on all addresses, of both families if there are both.
pub async fn anywhere(port: u16) -> std::io::Result<Listener> {
    let keepalive = Keepalive::PROMPT;
    match listen((Ipv6Addr::UNSPECIFIED, port).into(), keepalive).await {
        Ok(listener) => Ok(listener),
        Err(_) => listen(([0, 0, 0, 0], port).into(), keepalive).await,
    }
}

/// A cache of a cluster, as its doorman knows it.
struct ClusterCache {
    client: Client,
    names: Names,
    /// The port on which its proxies serve clients.
    port: u16,
}

impl Sleeper for ClusterCache {
    fn wake(&self) -> BoxFuture<'_, anyhow::Result<SocketAddr>> {
        Box::pin(async move {
            self.start()
                .await
                .context("its Deployment cannot be scaled")?;
            let proxies = ClusterProxies::default();
            loop {
                let asked = self.addresses().await?.into_iter().map(|address| {
                    let proxies = &proxies;
                    Box::pin(async move {
                        ensure!(proxies.is_ready(&address).await, "it is not ready");
                        Ok(SocketAddr::new(address.parse::<IpAddr>()?, self.port))
                    })
                });
                let asked: Vec<_> = asked.collect();
                if !asked.is_empty()
                    && let Ok((address, _)) = select_ok(asked).await
                {
                    return Ok(address);
                }
                time::sleep(LOOKING).await;
            }
        })
    }
}

impl ClusterCache {
    /// Starts a proxy if there is none; the operator starts the others.
    async fn start(&self) -> Result<(), kube::Error> {
        let deployments = Kind::DEPLOYMENT.api(&self.client, &self.names.namespace);
        let name = self.names.proxy();
        let scale = deployments.get_scale(&name).await?;
        let replicas = scale.spec.and_then(|spec| spec.replicas).unwrap_or(0);
        if replicas > 0 {
            return Ok(());
        }
        info!(
            cache = self.names.cache,
            namespace = self.names.namespace,
            "a cache is woken"
        );
        let patch = json!({
            "metadata": { "resourceVersion": scale.metadata.resource_version },
            "spec": { "replicas": 1 },
        });
        let params = PatchParams::default();
        let scaled = deployments
            .patch_scale(&name, &params, &Patch::Merge(patch))
            .await;
        match scaled {
            // Another doorman was first, or the operator.
            Err(kube::Error::Api(status)) if status.code == 409 => Ok(()),
            scaled => scaled.map(drop),
        }
    }

    /// Where its proxies are, be they ready or not: kubelet and the API take longer to tell than they do.
    async fn addresses(&self) -> Result<Vec<String>, kube::Error> {
        let slices = Kind::SLICE.api(&self.client, &self.names.namespace);
        let service = format!("kubernetes.io/service-name={}", self.names.peers());
        let slices = slices.list(&ListParams::default().labels(&service)).await?;
        let endpoints = slices
            .items
            .iter()
            .filter_map(|slice| slice.data["endpoints"].as_array());
        let address = |endpoint: &serde_json::Value| {
            let is_going = endpoint["conditions"]["terminating"] == true;
            let address = endpoint["addresses"][0].as_str();
            address.filter(|_| !is_going).map(str::to_owned)
        };
        Ok(endpoints.flatten().filter_map(address).collect())
    }
}
