//! A fake API server for real Kubernetes clients, with TLS from its own CA, a bearer token, and
//! get, list and watch requests. It does not interpret objects, except that it answers access
//! reviews from the stored roles and checks versions when a `Lease` is written.
//!
//! The certificates and the key in `tls` are for tests only, and are valid until 2120.

use std::{
    collections::HashMap,
    convert::Infallible,
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
};

use axum::{body::Body, extract::Query};
use bytes::Bytes;
use futures_util::stream;
use http_body_util::BodyExt;
use hyper::{
    Method, Request, Response, StatusCode, body::Incoming, header::AUTHORIZATION,
    server::conn::http1, service::service_fn,
};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::{
    net::TcpListener,
    sync::watch,
    task::{JoinHandle, JoinSet},
};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        ServerConfig,
        crypto::ring,
        pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    },
};

use super::store::{Gone, Selector, Store, path};
use crate::processes::ports;

/// The bearer token that clients must send.
const TOKEN: &str = "a-token-that-is-only-for-tests";

/// A running API server and its objects.
pub(crate) struct Api {
    address: SocketAddr,
    kubeconfig: PathBuf,
    tls: TlsAcceptor,
    shared: Arc<Shared>,
    serving: JoinHandle<()>,
}

#[derive(Default)]
struct Shared {
    store: Mutex<Store>,
    changed: watch::Sender<()>,
    outage: watch::Sender<Option<Outage>>,
}

/// A failure mode in which the server still accepts connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outage {
    /// Requests hang until the outage ends.
    Hanging,
    /// Requests fail with 403.
    Forbidding,
}

impl Shared {
    fn store(&self) -> MutexGuard<'_, Store> {
        self.store.lock().unwrap()
    }
}

impl Api {
    /// Starts an empty server, and writes its kubeconfig, CA certificate and token to `directory`.
    pub(crate) async fn start(directory: &Path) -> Self {
        let [port] = ports();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let tls = tls();
        fs::write(directory.join("ca.crt"), include_bytes!("tls/ca.crt")).unwrap();
        fs::write(directory.join("token"), TOKEN).unwrap();
        let kubeconfig = directory.join("kubeconfig");
        let document = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{ "name": "it", "cluster": {
                "server": format!("https://{address}"),
                "certificate-authority": directory.join("ca.crt"),
            } }],
            "users": [{ "name": "it", "user": { "tokenFile": directory.join("token") } }],
            "contexts": [{ "name": "it", "context": { "cluster": "it", "user": "it" } }],
            "current-context": "it",
        });
        fs::write(&kubeconfig, document.to_string()).unwrap();
        let shared = Arc::<Shared>::default();
        let serving = serve(address, &tls, &shared).await;
        Self {
            address,
            kubeconfig,
            tls,
            shared,
            serving,
        }
    }

    /// Returns the path of the kubeconfig for this server.
    pub(crate) fn kubeconfig(&self) -> &Path {
        &self.kubeconfig
    }

    /// Stops the server and closes all its connections.
    pub(crate) async fn stop(&mut self) {
        self.serving.abort();
        let _ = (&mut self.serving).await;
    }

    /// Restarts the server without its change history, so that existing watches expire.
    pub(crate) async fn restart(&mut self) {
        self.shared.store().forget();
        self.serving = serve(self.address, &self.tls, &self.shared).await;
    }

    /// Starts an outage, or ends it with `None`.
    pub(crate) fn set_outage(&self, outage: Option<Outage>) {
        self.shared.outage.send_replace(outage);
    }

    /// Returns the document at a path.
    pub(crate) fn get(&self, path: &str) -> Option<Value> {
        self.shared.store().get(path).cloned()
    }

    /// Creates or replaces a document.
    pub(crate) fn apply(&self, document: Value) {
        self.put(&path(&document), document);
    }

    /// Stores a document at an explicit path.
    pub(crate) fn put(&self, path: &str, document: Value) {
        self.shared.store().put(path, document);
        self.shared.changed.send_replace(());
    }

    /// Modifies the stored document that has the same path as `document`.
    pub(crate) fn change(&self, document: &Value, change: impl FnOnce(&mut Value)) {
        let path = path(document);
        let mut document = self
            .shared
            .store()
            .get(&path)
            .expect("the document exists")
            .clone();
        change(&mut document);
        self.put(&path, document);
    }

    /// Removes the stored document that has the same path as `document`.
    pub(crate) fn remove(&self, document: &Value) {
        self.shared.store().remove(&path(document));
        self.shared.changed.send_replace(());
    }
}

impl Drop for Api {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

/// Returns a TLS acceptor whose certificate is signed by the test CA.
#[allow(deprecated, reason = "the programs under test use this provider too")]
fn tls() -> TlsAcceptor {
    let certificate = CertificateDer::from_pem_slice(include_bytes!("tls/server.crt")).unwrap();
    let key = PrivateKeyDer::from_pem_slice(include_bytes!("tls/server.key")).unwrap();
    let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key)
        .unwrap();
    TlsAcceptor::from(Arc::new(config))
}

/// Spawns the server task. Aborting it closes all connections.
async fn serve(address: SocketAddr, tls: &TlsAcceptor, shared: &Arc<Shared>) -> JoinHandle<()> {
    let listener = TcpListener::bind(address).await.unwrap();
    let (tls, shared) = (tls.clone(), shared.clone());
    tokio::spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            let (tls, shared) = (tls.clone(), shared.clone());
            connections.spawn(async move {
                let Ok(stream) = tls.accept(stream).await else {
                    return;
                };
                let service = service_fn(move |request| handle(shared.clone(), request));
                let connection = http1::Builder::new();
                let _ = connection
                    .serve_connection(TokioIo::new(stream), service)
                    .await;
            });
        }
    })
}

async fn handle(
    shared: Arc<Shared>,
    request: Request<Incoming>,
) -> Result<Response<Body>, Infallible> {
    let token = request.headers().get(AUTHORIZATION);
    if token.is_none_or(|token| token != &format!("Bearer {TOKEN}")) {
        return Ok(refusal(StatusCode::UNAUTHORIZED));
    }
    let mut outages = shared.outage.subscribe();
    let outage = outages.wait_for(|it| *it != Some(Outage::Hanging)).await;
    if outage.map(|it| *it).unwrap() == Some(Outage::Forbidding) {
        return Ok(refusal(StatusCode::FORBIDDEN));
    }
    if request.method() != Method::GET && request.uri().path().contains("/leases") {
        return Ok(write_lease(&shared, request).await);
    }
    if request.method() == Method::POST {
        let body = request.into_body().collect().await.unwrap().to_bytes();
        let review = serde_json::from_slice(&body).unwrap();
        let is_allowed = is_allowed(&shared.store(), &review);
        return Ok(document(&json!({
            "metadata": {},
            "status": { "allowed": is_allowed },
        })));
    }
    let Query(query) = Query::<HashMap<String, String>>::try_from_uri(request.uri()).unwrap();
    let of = |name: &str| query.get(name).map_or("", String::as_str);
    let (path, selector) = (request.uri().path(), Selector::parse(of("labelSelector")));
    if of("watch") == "true" {
        let version = of("resourceVersion").parse().unwrap();
        return Ok(Response::new(watch_stream(shared, path, selector, version)));
    }
    let store = shared.store();
    Ok(match (store.get(path), is_collection(path)) {
        (Some(found), _) => document(found),
        (None, true) => document(&store.list(path, &selector)),
        (None, false) => refusal(StatusCode::NOT_FOUND),
    })
}

/// Creates or replaces a `Lease`, if the request names its current version.
async fn write_lease(shared: &Shared, request: Request<Incoming>) -> Response<Body> {
    let Ok(body) = request.into_body().collect().await else {
        return refusal(StatusCode::BAD_REQUEST);
    };
    let mut lease: Value = serde_json::from_slice(&body.to_bytes()).unwrap();
    lease["metadata"]["namespace"] = json!("infinicache");
    let (path, mut store) = (path(&lease), shared.store());
    let version = |it: &Value| it["metadata"]["resourceVersion"].clone();
    if store.get(&path).map_or(Value::Null, version) != version(&lease) {
        return refusal(StatusCode::CONFLICT);
    }
    store.put(&path, lease);
    document(store.get(&path).unwrap())
}

/// Returns whether `path` names a collection, such as `/apis/apps/v1/namespaces/n/deployments`.
fn is_collection(path: &str) -> bool {
    let parts = path.split('/').skip_while(|part| *part != "namespaces");
    parts.count() == 3
}

fn document(document: &Value) -> Response<Body> {
    Response::new(document.to_string().into())
}

fn refusal(status: StatusCode) -> Response<Body> {
    let code = status.as_u16();
    let reason = status.canonical_reason().unwrap().replace(' ', "");
    let document = json!({
        "kind": "Status", "status": "Failure", "message": "no", "reason": reason, "code": code,
    });
    let response = Response::builder().status(status);
    response.body(document.to_string().into()).unwrap()
}

/// Streams the changes to a collection after `version`, one per line, until the client disconnects.
fn watch_stream(shared: Arc<Shared>, path: &str, selector: Selector, version: u64) -> Body {
    let collection = path.to_owned();
    let changed = shared.changed.subscribe();
    let lines = stream::unfold((Some(version), changed), move |(version, mut changed)| {
        let (shared, collection, selector) = (shared.clone(), collection.clone(), selector.clone());
        async move {
            let version = version?;
            loop {
                changed.mark_unchanged();
                let next = shared.store().next(&collection, version, &selector);
                let (version, event) = match next {
                    Ok(Some((version, event))) => (Some(version), event),
                    Ok(None) => {
                        changed.changed().await.ok()?;
                        continue;
                    }
                    Err(Gone) => {
                        let status = json!({
                            "kind": "Status", "status": "Failure", "reason": "Expired", "code": 410,
                            "message": "too old resource version",
                        });
                        (None, json!({ "type": "ERROR", "object": status }))
                    }
                };
                let line = Bytes::from(format!("{event}\n"));
                return Some((Ok::<_, Infallible>(line), (version, changed)));
            }
        }
    });
    Body::from_stream(lines)
}

/// Returns whether the namespace's roles allow the action in a `SubjectAccessReview`.
fn is_allowed(store: &Store, review: &Value) -> bool {
    let asked = &review["spec"]["resourceAttributes"];
    let namespace = asked["namespace"].as_str().unwrap();
    let list = |kind: &str| {
        let path = format!("/apis/rbac.authorization.k8s.io/v1/namespaces/{namespace}/{kind}");
        let list = store.list(&path, &Selector::default());
        list["items"].as_array().unwrap().clone()
    };
    let has = |list: &Value, wanted: &Value| list.as_array().unwrap().contains(wanted);
    let account = |subject: &Value| {
        let text = |field: &str| subject[field].as_str().unwrap().to_owned();
        format!(
            "system:serviceaccount:{}:{}",
            text("namespace"),
            text("name")
        )
    };
    let is_bound = |role: &Value| {
        list("rolebindings").iter().any(|binding| {
            let subjects = binding["subjects"].as_array().unwrap();
            binding["roleRef"]["name"] == role["metadata"]["name"]
                && subjects
                    .iter()
                    .any(|it| account(it) == review["spec"]["user"])
        })
    };
    list("roles")
        .iter()
        .filter(|role| is_bound(role))
        .any(|role| {
            let rules = role["rules"].as_array().unwrap();
            rules.iter().any(|rule| {
                has(&rule["apiGroups"], &asked["group"])
                    && has(&rule["resources"], &asked["resource"])
                    && has(&rule["verbs"], &asked["verb"])
            })
        })
}
