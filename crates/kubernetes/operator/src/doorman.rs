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
use infinicache_host::{backoff::Backoff, task};
use infinicache_manifests::proxy::REDIS_PORT;
use infinicache_socket::{Keepalive, Listener, listen};
use kube::{
    Client, ResourceExt,
    api::{DynamicObject, ListParams, Patch, PatchParams},
};
use serde_json::json;
use tokio::{sync::watch, time};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use crate::{
    client::{unless_changed, with_deadline},
    desired::{
        access::TLS_PORT,
        doorman::{LOGIN, REPLICAS},
    },
    kinds::Kind,
    names::{CACHE_LABEL, Names},
    observed::doormen::Doormen,
    proxies::ClusterProxies,
    roster,
};

/// How often the lists of endpoints are read.
const READING: Duration = Duration::from_secs(2);

/// How often a proxy that starts is looked for.
const LOOKING: Duration = Duration::from_millis(200);

/// The waits between the attempts of a request during a wake.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(2));

/// How often such a request is retried.
const RETRIES: u32 = 4;

/// A cache that may sleep.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Guarded {
    names: Names,
    login: Login,
    /// How many proxies it has when it is awake.
    replicas: u32,
}

impl Guarded {
    fn read(door: &DynamicObject) -> Option<(u16, Self)> {
        let names = Names {
            cache: door.labels().get(CACHE_LABEL)?.clone(),
            namespace: door.namespace()?,
        };
        let login = door.annotations().get(LOGIN);
        let login = login.map_or(Login::Elsewhere, |text| Login::read(text));
        let replicas = door.annotations().get(REPLICAS);
        let replicas = replicas.and_then(|it| it.parse().ok()).unwrap_or(1).max(1);
        Some((
            Doormen::port(door)?,
            Self {
                names,
                login,
                replicas,
            },
        ))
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
            get(async move || {
                infinicache_daemon::pages::metrics(process_metrics() + &metrics.render())
            }),
        );
    let _pages = AbortOnDropHandle::new(task::spawn(async move {
        if let Err(error) =
            infinicache_daemon::pages::serve(Arc::new(admin), pages, pending()).await
        {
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
    let mut doors = roster::doors(client).await?;
    // Of two that chose the same port, the first keeps it.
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
    let outdated = doors.extract_if(.., |port, (guarded, _)| caches.get(port) != Some(guarded));
    for (_, (_, listening)) in outdated.collect::<Vec<_>>() {
        // The port must be free before it is bound again.
        listening.abort();
        let _ = listening.await;
    }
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
            replicas: guarded.replicas,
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
    listen((Ipv6Addr::UNSPECIFIED, port).into(), Keepalive::PROMPT).await
}

/// A cache of a cluster, as its doorman knows it.
struct ClusterCache {
    client: Client,
    names: Names,
    replicas: u32,
    /// The port on which its proxies serve clients.
    port: u16,
}

impl Sleeper for ClusterCache {
    fn wake(&self) -> BoxFuture<'_, anyhow::Result<SocketAddr>> {
        Box::pin(async move {
            while !retried(|| self.start())
                .await
                .context("its Deployment cannot be scaled")?
            {
                time::sleep(LOOKING).await;
            }
            let proxies = ClusterProxies::default();
            loop {
                let asked = retried(|| self.addresses())
                    .await?
                    .into_iter()
                    .map(|address| {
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

/// Retries a request that got no answer: a failed wake would fail every client that is held.
async fn retried<T, F>(request: impl Fn() -> F) -> Result<T, kube::Error>
where
    F: Future<Output = Result<T, kube::Error>>,
{
    for failures in 0..RETRIES {
        match request().await {
            Err(kube::Error::Api(status)) if status.code < 500 => {
                return Err(kube::Error::Api(status));
            }
            Err(error) => warn!(error = chain(&error), "API request failed; retrying"),
            answered => return answered,
        }
        time::sleep(BACKOFF.jittered(failures, getrandom::u32().unwrap_or(0))).await;
    }
    request().await
}

impl ClusterCache {
    /// Starts the proxies if there are none. All of them, because the operator may be gone, and a single
    /// one could be scheduled onto a host that has just died.
    ///
    /// Returns false if the Deployment changed concurrently.
    async fn start(&self) -> Result<bool, kube::Error> {
        let deployments = Kind::DEPLOYMENT.api(&self.client, &self.names.namespace);
        let name = self.names.proxy();
        let scale = with_deadline(deployments.get_scale(&name)).await?;
        let replicas = scale.spec.and_then(|spec| spec.replicas).unwrap_or(0);
        if replicas > 0 {
            return Ok(true);
        }
        info!(
            cache = self.names.cache,
            namespace = self.names.namespace,
            "a cache is woken"
        );
        let patch = json!({
            "metadata": { "resourceVersion": scale.metadata.resource_version },
            "spec": { "replicas": self.replicas },
        });
        let (params, patch) = (PatchParams::default(), Patch::Merge(patch));
        let scaled = with_deadline(deployments.patch_scale(&name, &params, &patch)).await;
        // After a conflict, look again: the change need not have been another wake.
        Ok(unless_changed(scaled)?.is_some())
    }

    /// Where its proxies are, be they ready or not: kubelet and the API take longer to tell than they do.
    async fn addresses(&self) -> Result<Vec<String>, kube::Error> {
        let slices = Kind::SLICE.api(&self.client, &self.names.namespace);
        let service = format!("kubernetes.io/service-name={}", self.names.peers());
        let slices = with_deadline(slices.list(&ListParams::default().labels(&service))).await?;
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
