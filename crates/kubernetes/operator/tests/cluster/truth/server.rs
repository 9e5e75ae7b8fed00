//! Starts a real API server with the Kubernetes controllers, and installs the operator's manifests.

use std::{
    env, fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::{Child, Command},
    time::Duration,
};

use hyper_util::{client::legacy, rt::TokioExecutor};
use infinicache_operator::{
    install::{self, Installation},
    kinds::Kind,
};
use kube::{
    Api, Client, Config,
    api::{ApiResource, DynamicObject, GroupVersionKind, ListParams, PostParams},
    client::{ConfigExt, retry::RetryPolicy},
    config::{KubeConfigOptions, Kubeconfig},
};
use serde_json::{Value, json};
use tokio::{net::TcpSocket, time};
use tower::{BoxError, ServiceBuilder};

/// The startup timeout, generous enough for a busy machine.
const DEADLINE: Duration = Duration::from_secs(120);

/// How long an idle connection is reused. The API server closes one after 90 s, or after 32 s if it
/// has never had a request. With kube's 90 s, a request can be sent just as that happens, and fails.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The token of the cluster administrator.
const ADMIN: &str = "admin";

/// The enabled controllers. There is no kubelet, so nothing runs pods.
const CONTROLLERS: &str = "garbage-collector-controller,namespace-controller,serviceaccount-controller,\
    deployment-controller,replicaset-controller,disruption-controller,endpointslice-controller";

/// A real API server, which is stopped on drop.
pub(crate) struct Server {
    programs: Vec<Child>,
    directory: PathBuf,
    url: String,
}

impl Drop for Server {
    fn drop(&mut self) {
        for program in &mut self.programs {
            let _ = program.kill();
            let _ = program.wait();
        }
        let _ = fs::remove_dir_all(&self.directory);
    }
}

/// Reserves a port with a socket that does not listen, which still lets a server listen on it.
fn reserve_port() -> TcpSocket {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    socket
}

impl Server {
    pub(crate) async fn start() -> Self {
        let reserved = [reserve_port(), reserve_port()];
        let [store, port] = reserved
            .each_ref()
            .map(|it| it.local_addr().unwrap().port());
        let name = format!("{}-{port}-kubernetes", std::process::id());
        let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
        fs::create_dir_all(&directory).unwrap();
        let mut server = Self {
            programs: Vec::new(),
            directory,
            url: format!("https://127.0.0.1:{port}"),
        };
        let tokens = format!(
            "{ADMIN},{ADMIN},1,system:masters\ncontrollers,system:kube-controller-manager,2,system:masters\n"
        );
        fs::write(server.directory.join("tokens.csv"), tokens).unwrap();
        let controllers = server.kubeconfig("controllers");
        fs::write(
            server.directory.join("controllers.json"),
            controllers.to_string(),
        )
        .unwrap();
        let store = format!("http://127.0.0.1:{store}");
        server.run(
            "etcd",
            &[
                "--data-dir=store",
                &format!("--listen-client-urls={store}"),
                &format!("--advertise-client-urls={store}"),
                "--listen-peer-urls=http://127.0.0.1:0",
                "--unsafe-no-fsync",
            ],
        );
        server.run(
            "kube-apiserver",
            &[
                &format!("--etcd-servers={store}"),
                "--bind-address=127.0.0.1",
                &format!("--secure-port={port}"),
                "--cert-dir=keys",
                // The API server generates this key at startup.
                "--service-account-key-file=keys/apiserver.key",
                "--service-account-signing-key-file=keys/apiserver.key",
                "--service-account-issuer=https://kubernetes.default.svc",
                "--service-cluster-ip-range=10.96.0.0/16,fd00:10:96::/112",
                "--authorization-mode=RBAC",
                "--token-auth-file=tokens.csv",
            ],
        );
        let client = server.client(ADMIN).await;
        let answers = async {
            let ready = || http::Request::get("/readyz").body(Vec::new()).unwrap();
            while client.request_text(ready()).await.is_err() {
                time::sleep(Duration::from_millis(100)).await;
            }
        };
        let answered = time::timeout(DEADLINE, answers).await;
        answered.unwrap_or_else(|_| panic!("{}", server.log("kube-apiserver")));
        server
    }

    fn run(&mut self, program: &str, arguments: &[&str]) {
        let log = fs::File::create(self.directory.join(program)).unwrap();
        // Kill the child when the test exits, even if the test is killed.
        let child = Command::new("setpriv")
            .args(["--pdeathsig", "KILL", program])
            .args(arguments)
            .current_dir(&self.directory)
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn();
        self.programs.push(child.unwrap());
    }

    fn log(&self, program: &str) -> String {
        fs::read_to_string(self.directory.join(program)).unwrap()
    }

    /// Returns a kubeconfig that authenticates with `token`.
    pub(crate) fn kubeconfig(&self, token: &str) -> Value {
        let cluster = json!({ "server": self.url, "insecure-skip-tls-verify": true });
        json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{ "name": "it", "cluster": cluster }],
            "users": [{ "name": "it", "user": { "token": token } }],
            "contexts": [{ "name": "it", "context": { "cluster": "it", "user": "it" } }],
            "current-context": "it",
        })
    }

    pub(crate) async fn client(&self, token: &str) -> Client {
        let config: Kubeconfig = serde_json::from_value(self.kubeconfig(token)).unwrap();
        let options = KubeConfigOptions::default();
        let config = Config::from_custom_kubeconfig(config, &options)
            .await
            .unwrap();
        let connections = legacy::Builder::new(TokioExecutor::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .build(config.rustls_https_connector().unwrap());
        let service = ServiceBuilder::new()
            .layer(config.base_uri_layer())
            .retry(RetryPolicy::server_retry())
            .option_layer(config.auth_layer().unwrap())
            .map_err(BoxError::from)
            .service(connections);
        Client::new(service, config.default_namespace)
    }

    /// Installs the manifests of `deploy/operator` and stub CRDs for Knative. Returns an admin
    /// client, and a client with the operator's permissions.
    pub(crate) async fn install(&mut self) -> [Client; 2] {
        let admin = self.client(ADMIN).await;
        let mut documents = vec![namespace(install::NAMESPACE), install::definition()];
        documents.extend([("Service", "services"), ("Revision", "revisions")].map(knative));
        documents.extend(install::documents(&Installation::default()));
        for document in documents {
            make(&admin, document).await;
        }
        for kind in [Kind::NODE, Kind::REVISION] {
            let api = Api::<DynamicObject>::all_with(admin.clone(), &kind.resource());
            while api.list(&ListParams::default()).await.is_err() {
                time::sleep(Duration::from_millis(100)).await;
            }
        }
        // The garbage collector discovers new kinds only every 30 s, so start it after the CRDs.
        self.run(
            "kube-controller-manager",
            &[
                "--kubeconfig=controllers.json",
                "--leader-elect=false",
                "--secure-port=0",
                "--kube-api-qps=1000",
                "--use-service-account-credentials=false",
                "--service-account-private-key-file=keys/apiserver.key",
                &format!("--controllers={CONTROLLERS}"),
            ],
        );
        let operator = self.client(&self.token(install::NAME).await).await;
        [admin, operator]
    }

    /// Returns a token of a ServiceAccount of the installation.
    pub(crate) async fn token(&self, account: &str) -> String {
        self.token_in(install::NAMESPACE, account).await
    }

    pub(crate) async fn token_in(&self, namespace: &str, account: &str) -> String {
        let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token");
        let token =
            json!({ "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {} });
        let request = http::Request::post(path).header("content-type", "application/json");
        let request = request.body(token.to_string().into_bytes()).unwrap();
        let token: Value = self.client(ADMIN).await.request(request).await.unwrap();
        token["status"]["token"].as_str().unwrap().to_owned()
    }

    /// Returns the path of a file that is removed with the server.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }
}

/// Creates a namespaced or cluster-scoped object.
pub(crate) async fn make(client: &Client, document: Value) {
    let object: DynamicObject = serde_json::from_value(document).unwrap();
    let kind = object.types.as_ref().unwrap();
    let resource = ApiResource::from_gvk(&GroupVersionKind::try_from(kind).unwrap());
    let api: Api<DynamicObject> = match &object.metadata.namespace {
        Some(namespace) => Api::namespaced_with(client.clone(), namespace, &resource),
        None => Api::all_with(client.clone(), &resource),
    };
    api.create(&PostParams::default(), &object).await.unwrap();
}

pub(crate) fn namespace(name: &str) -> Value {
    json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": name } })
}

/// Returns a stub CRD for a Knative kind that accepts any content.
fn knative((kind, plural): (&str, &str)) -> Value {
    let group = Kind::NODE.group;
    let anything = json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true });
    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": { "name": format!("{plural}.{group}") },
        "spec": {
            "group": group,
            "scope": "Namespaced",
            "names": { "kind": kind, "plural": plural },
            "versions": [{
                "name": "v1",
                "served": true,
                "storage": true,
                "schema": { "openAPIV3Schema": anything },
                "subresources": { "status": {} },
            }],
        },
    })
}
