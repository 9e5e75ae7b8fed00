//! Emulates a cluster by running the checked-in manifests as local processes.
//!
//! Each pod is a process with the arguments and environment from its manifest; only ports,
//! addresses and paths are adapted to this machine. It learns about the cluster only through the
//! [`Api`]. Wakes pass through an ingress, which takes the node name from the first path segment
//! and forwards the request to that node's newest pod that is not terminating.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    net::{Ipv4Addr, SocketAddr},
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Stdio,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    thread,
};

use axum::{
    Router,
    body::Body,
    extract::{Request, State},
    response::{IntoResponse, Response},
};
use hyper::StatusCode;
use infinicache::http;
use infinicache_client::{Client, ClientOptions};
use infinicache_remote::{ProxyOptions, ProxySet};
use infinicache_wire::{cache_report::CacheReport, control::NodeStatus};
use redis::aio::MultiplexedConnection;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::{
    net::TcpListener,
    process::{Child, Command},
    task::JoinHandle,
};

use super::api::Api;
use crate::{
    cluster::{Cluster, WAIT_TIMEOUT, until},
    exposition::Metrics,
    processes::{kill, ports, until_gone},
};

/// The path at which pods mount the Secret.
const MOUNT: &str = "/etc/infinicache/secret";

/// The API version of Knative Services.
const KNATIVE: &str = "serving.knative.dev/v1";

/// The node metric for the number of complete chunks.
const CHUNKS: &str = "infinicache_node_chunks";

/// The number of emulated hosts.
const HOSTS: usize = 4;

/// An emulated cluster that runs a cache.
pub(crate) struct Platform {
    pub(crate) api: Api,
    /// The checked-in manifests.
    documents: Vec<Value>,
    pods: Pods,
    requested: RequestedNodes,
    ingress: SocketAddr,
    ingress_task: JoinHandle<()>,
    proxy: Option<Child>,
    redis: SocketAddr,
    admin: SocketAddr,
    nodes: SocketAddr,
    directory: PathBuf,
}

type Pods = Arc<Mutex<Vec<Pod>>>;

/// The nodes that got a wake while they had no pod.
type RequestedNodes = Arc<Mutex<BTreeSet<String>>>;

/// The process of a node.
struct Pod {
    name: String,
    node: String,
    address: SocketAddr,
    process: Child,
    leaving: bool,
}

/// The name, process ID and address of a pod.
#[derive(Clone, Debug)]
pub(crate) struct PodHandle {
    pub(crate) name: String,
    pub(crate) pid: u64,
    address: SocketAddr,
}

fn local(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// Returns all documents in a subdirectory of `deploy/`.
fn checked_in(directory: &str) -> Vec<Value> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy");
    let files = fs::read_dir(root.join(directory)).unwrap();
    let files = files
        .map(|file| file.unwrap().path())
        .filter(|path| path.extension() == Some("yaml".as_ref()))
        .map(|path| fs::read_to_string(path).unwrap());
    let documents = files.flat_map(|text| serde_saphyr::from_multiple(&text).unwrap());
    // Only kustomize reads a `Kustomization`.
    documents
        .filter(|it: &Value| it["kind"] != "Kustomization")
        .collect()
}

impl Platform {
    /// Applies the checked-in manifests, and waits until the cache is ready.
    pub(crate) async fn start() -> Self {
        Self::start_with(&[]).await
    }

    /// Starts a cache with additional entries in the proxy's configuration, and waits until it is
    /// ready.
    pub(crate) async fn start_with(entries: &[(&str, &str)]) -> Self {
        let mut platform = Self::without_proxy(usize::MAX).await;
        platform.configure(entries);
        platform.start_proxy().await;
        platform
    }

    /// Sets entries of the proxy's `ConfigMap`. They apply when the proxy is next started.
    pub(crate) fn configure(&mut self, entries: &[(&str, &str)]) {
        let is_map = |it: &&mut Value| it["kind"] == "ConfigMap";
        let map = self.documents.iter_mut().find(is_map).unwrap();
        for (name, value) in entries {
            map["data"][name] = json!(value);
        }
        self.api.apply(map.clone());
    }

    /// Applies the checked-in manifests with at most `count` nodes, but starts no proxy.
    pub(crate) async fn without_proxy(count: usize) -> Self {
        static STARTED: AtomicU32 = AtomicU32::new(0);
        let number = STARTED.fetch_add(1, Relaxed);
        let name = format!("kubernetes-{}-{number}", std::process::id());
        let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
        fs::create_dir_all(&directory).unwrap();
        let pods = Pods::default();
        let listener = TcpListener::bind(local(0)).await.unwrap();
        let ingress = listener.local_addr().unwrap();
        let asked = RequestedNodes::default();
        let state = (pods.clone(), asked.clone());
        let router = Router::new().fallback(forward).with_state(state);
        let passing = tokio::spawn(async { axum::serve(listener, router).await.unwrap() });
        let [redis, admin, nodes] = ports();
        let mut documents = ["k8s", "knative"].map(checked_in).concat();
        for service in documents
            .iter_mut()
            .filter(|it| it["apiVersion"] == KNATIVE)
        {
            // All pods share the memory of one machine. The proxy reads their size from the template.
            let variables = &mut service["spec"]["template"]["spec"]["containers"][0]["env"];
            let memory = json!({ "name": "INFINICACHE_NODE_MEMORY", "value": "64MiB" });
            variables.as_array_mut().unwrap().push(memory);
        }
        let platform = Self {
            api: Api::start(&directory).await,
            documents,
            pods,
            requested: asked,
            ingress,
            ingress_task: passing,
            proxy: None,
            redis: local(redis),
            admin: local(admin),
            nodes: local(nodes),
            directory,
        };
        platform.mount(&[("pool-secret", super::SECRET)]);
        for document in platform.documents.clone() {
            match document["apiVersion"].as_str() {
                Some(KNATIVE) if platform.pods() >= count => {}
                Some(KNATIVE) => platform.serve(document).await,
                _ => platform.api.apply(document),
            }
        }
        platform
    }

    /// Returns a checked-in document by API version, kind and name.
    pub(crate) fn document(&self, version: &str, kind: &str, name: &str) -> Value {
        let is_it = |it: &&Value| {
            it["apiVersion"] == version && it["kind"] == kind && it["metadata"]["name"] == name
        };
        let found = self.documents.iter().find(is_it);
        found.unwrap_or_else(|| panic!("{kind} {name}")).clone()
    }

    /// Returns the Knative Service of a node.
    pub(crate) fn service(&self, name: &str) -> Value {
        self.document(KNATIVE, "Service", name)
    }

    /// Applies a Service as Knative does: starts a pod, and assigns a URL once the pod is ready.
    pub(crate) async fn serve(&self, service: Value) {
        self.api.apply(service.clone());
        self.run_pod(&service).await;
        self.route(service);
    }

    /// Adds a Service whose pod cannot be scheduled.
    pub(crate) fn serve_unschedulable(&self, node: &str) {
        let mut pod = pod_document(&format!("{node}-pending"));
        pod["metadata"]["labels"] = json!({ "serving.knative.dev/service": node });
        let refused = json!([{ "type": "PodScheduled", "status": "False" }]);
        pod["status"] = json!({ "phase": "Pending", "conditions": refused });
        self.api.apply(pod);
        self.route(self.service(node));
    }

    /// Marks a pod as Kubernetes does when its host has been unreachable for a long time.
    pub(crate) fn mark_unreachable(&self, pod: &PodHandle) {
        self.api.change(&pod_document(&pod.name), |pod| {
            let since = "2020-01-01T00:00:00Z";
            let conditions = json!([
                { "type": "Ready", "status": "False", "lastTransitionTime": since },
                { "type": "ContainersReady", "status": "True", "lastTransitionTime": since },
            ]);
            pod["status"] = json!({ "phase": "Running", "conditions": conditions });
        });
    }

    /// Gives a Service its URL.
    fn route(&self, mut service: Value) {
        let name = service["metadata"]["name"].as_str().unwrap();
        let url = format!("http://{}/{name}", self.ingress);
        service["status"] = json!({
            "address": { "url": url },
            "url": url,
            "conditions": [{ "type": "Ready", "status": "True" }],
        });
        self.api.apply(service);
    }

    /// Starts a pod of a Service.
    async fn run_pod(&self, service: &Value) {
        let [port] = ports();
        let node = service["metadata"]["name"].as_str().unwrap();
        let name = format!("{node}-00001-deployment-{port}");
        let template = &service["spec"]["template"];
        let mut command = Command::new(crate::outside::infinicache());
        command.arg("node");
        for variable in template["spec"]["containers"][0]["env"].as_array().unwrap() {
            let text = |field: &str| variable[field].as_str().unwrap();
            command.env(text("name"), self.localize(text("value")));
        }
        let process = command
            // Variables that Knative and Kubernetes add.
            .env("PORT", port.to_string())
            .env("K_SERVICE", node)
            .env("HOSTNAME", &name)
            // All pods share one IP address.
            .env("INFINICACHE_LISTEN_ADDRESS", "127.0.0.1")
            .env("INFINICACHE_DIRECT_PORT", "0")
            .stdin(Stdio::null())
            .stderr(self.log(&name))
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        until("a pod is ready", async || {
            self.page(local(port), "/readyz").await
        })
        .await;
        let mut pods = self.pods.lock().unwrap();
        let mut labels = template["metadata"]["labels"].clone();
        labels["serving.knative.dev/service"] = json!(node);
        self.api.apply(json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": { "name": name, "namespace": "infinicache", "labels": labels },
            "spec": { "nodeName": format!("host-{}", pods.len() % HOSTS) },
        }));
        pods.push(Pod {
            name,
            node: node.to_owned(),
            address: local(port),
            process,
            leaving: false,
        });
    }

    /// Starts a pod for each node that got a wake, as Knative's activator does.
    async fn start_requested_pods(&self) {
        let asked = std::mem::take(&mut *self.requested.lock().unwrap());
        for node in asked {
            self.run_pod(&self.service(&node)).await;
        }
    }

    /// Stops all pods, as when every node scales to zero.
    pub(crate) async fn end_pods(&self) {
        let pods = std::mem::take(&mut *self.pods.lock().unwrap());
        for pod in pods {
            let pid = pod.process.id().expect("the process is running").into();
            kill(pid, Signal::TERM);
            until_gone(pid).await;
            self.api.remove(&pod_document(&pod.name));
        }
    }

    /// Marks a node's pod as terminating and starts its replacement. The old process gets no
    /// signal yet.
    pub(crate) async fn delete_pod(&self, node: &str) -> PodHandle {
        let seen = self.mark_terminating(node, &json!([]));
        self.run_pod(&self.service(node)).await;
        seen
    }

    /// Like [`Self::delete_pod`], for a pod that is preempted, and whose replacement finds no host.
    pub(crate) fn preempt(&self, node: &str) -> PodHandle {
        let reason = "PreemptionByScheduler";
        let conditions =
            json!([{ "type": "DisruptionTarget", "status": "True", "reason": reason }]);
        let seen = self.mark_terminating(node, &conditions);
        self.serve_unschedulable(node);
        seen
    }

    fn mark_terminating(&self, node: &str, conditions: &Value) -> PodHandle {
        let seen = self.pod(node);
        let is_it = |pod: &&mut Pod| pod.name == seen.name;
        self.pods
            .lock()
            .unwrap()
            .iter_mut()
            .find(is_it)
            .unwrap()
            .leaving = true;
        self.api.change(&pod_document(&seen.name), |pod| {
            pod["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
            pod["status"]["conditions"] = conditions.clone();
        });
        seen
    }

    /// Deletes the Services of all nodes. Returns their pods, which keep running.
    pub(crate) fn remove_all(&self) -> Vec<PodHandle> {
        let nodes = self.documents.iter();
        let nodes = nodes.filter(|it| it["apiVersion"] == KNATIVE);
        nodes
            .map(|node| {
                self.api.remove(node);
                self.pod(node["metadata"]["name"].as_str().unwrap())
            })
            .collect()
    }

    /// Rolls out a new revision of all nodes, and returns the old pods. They keep running, as they
    /// do on Knative for about a minute.
    pub(crate) async fn revise_all(&self) -> Vec<PodHandle> {
        let nodes = self
            .documents
            .iter()
            .filter(|it| it["apiVersion"] == KNATIVE);
        let mut old = Vec::new();
        for node in nodes {
            old.push(self.pod(node["metadata"]["name"].as_str().unwrap()));
            self.run_pod(node).await;
        }
        old
    }

    /// Sends SIGTERM to a pod, waits for it to exit, and removes it from the API.
    pub(crate) async fn end_pod(&self, pod: &PodHandle) {
        kill(pod.pid, Signal::TERM);
        until_gone(pod.pid).await;
        self.api.remove(&pod_document(&pod.name));
    }

    /// Returns the number of pods.
    pub(crate) fn pods(&self) -> usize {
        self.pods.lock().unwrap().len()
    }

    /// Returns the pod that receives a node's requests.
    pub(crate) fn pod(&self, node: &str) -> PodHandle {
        let pods = self.pods.lock().unwrap();
        let pod = youngest(&pods, node).expect("the node has a pod");
        PodHandle {
            name: pod.name.clone(),
            pid: pod.process.id().expect("the process is running").into(),
            address: pod.address,
        }
    }

    /// Waits until a pod's own metrics show no complete chunks.
    pub(crate) async fn until_empty(&self, pod: &PodHandle) {
        until("a pod is empty", async || {
            let page = self.page(pod.address, "/metrics").await?;
            let metrics = Metrics::parse(&page).unwrap();
            assert!(metrics.names().contains(CHUNKS));
            (metrics.total(CHUNKS) == 0.0).then_some(())
        })
        .await;
    }

    /// Starts the proxy as its Deployment specifies, and waits until it is ready.
    pub(crate) async fn start_proxy(&mut self) {
        let mut deployment = self.document("apps/v1", "Deployment", "infinicache");
        let configuration = self.document("v1", "ConfigMap", "infinicache");
        let container = &deployment["spec"]["template"]["spec"]["containers"][0];
        let arguments = container["args"].as_array().unwrap().iter();
        // Run a single proxy: there is no DNS here through which it could find peers.
        let is_of_peers = |it: &&str| it.starts_with("--peers=") || it.starts_with("--witness=");
        let arguments = arguments.filter_map(|it| it.as_str().filter(|it| !is_of_peers(it)));
        let arguments = arguments.map(|it| match it {
            it if it.starts_with("--advertise=") => format!("--advertise={}", self.nodes),
            it => it.replace("$(POD_NAMESPACE)", "infinicache"),
        });
        let mut command = Command::new(crate::outside::infinicache());
        command.arg("proxy").args(arguments);
        for (name, value) in configuration["data"].as_object().unwrap() {
            command.env(name, self.localize(value.as_str().unwrap()));
        }
        let process = command
            .env("KUBECONFIG", self.api.kubeconfig())
            .env("INFINICACHE_LISTEN", self.redis.to_string())
            .env("INFINICACHE_ADMIN_LISTEN", self.admin.to_string())
            .env("INFINICACHE_NODE_LISTEN", self.nodes.to_string())
            .stdin(Stdio::null())
            .stderr(self.log("proxy"))
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        self.proxy = Some(process);
        until("the proxy is ready", async || {
            self.start_requested_pods().await;
            self.page(self.admin, "/readyz").await
        })
        .await;
        deployment["status"] = json!({ "conditions": [{ "type": "Available", "status": "True" }] });
        self.api.apply(deployment);
    }

    /// Kills the proxy.
    pub(crate) async fn kill_proxy(&mut self) {
        let mut proxy = self.proxy.take().expect("the proxy is running");
        proxy.kill().await.unwrap();
    }

    /// Replaces the mounted Secret with these keys atomically, by swapping a symlink as the
    /// kubelet does.
    pub(crate) fn mount(&self, keys: &[(&str, &str)]) {
        let mounts = fs::read_dir(&self.directory).unwrap().count();
        let files = self.directory.join(format!("secret-{mounts}"));
        fs::create_dir(&files).unwrap();
        for (key, value) in keys {
            fs::write(files.join(key), value).unwrap();
        }
        let link = self.directory.join("link");
        symlink(&files, &link).unwrap();
        fs::rename(link, self.directory.join("secret")).unwrap();
    }

    /// Returns how often `text` occurs in the logs of all processes.
    pub(crate) fn logged(&self, text: &str) -> usize {
        let files = fs::read_dir(&self.directory).unwrap();
        let paths = files.map(|file| file.unwrap().path());
        let logs = paths.filter(|path| path.extension().is_some_and(|it| it == "log"));
        logs.map(|log| fs::read_to_string(log).unwrap().matches(text).count())
            .sum()
    }

    /// Opens a connection with the `redis` crate.
    pub(crate) async fn redis(&self) -> MultiplexedConnection {
        let client = redis::Client::open(format!("redis://{}", self.redis)).unwrap();
        Cluster::connect(&client).await.unwrap()
    }

    /// Connects the Rust client.
    pub(crate) async fn client(&self) -> Client {
        let server = self.redis.to_string();
        ClientOptions::default().connect([server]).await.unwrap()
    }

    /// Returns the proxy's metrics.
    pub(crate) async fn metrics(&self) -> Metrics {
        Metrics::parse(&self.page(self.admin, "/metrics").await.unwrap()).unwrap()
    }

    /// Returns what the proxy reports to the operator.
    pub(crate) async fn report(&self) -> CacheReport {
        serde_json::from_str(&self.page(self.admin, "/report").await.unwrap()).unwrap()
    }

    /// Returns the proxy's view of a node, or `None` if it is not in the pool.
    pub(crate) async fn node(&self, name: &str) -> Option<NodeStatus> {
        let addresses = vec![self.redis.into()];
        let connecting = ProxySet::connect(addresses, ProxyOptions::default(), None, 1 << 20);
        let (_, view) = connecting.await.unwrap().pools().await.remove(0);
        let view = view.unwrap();
        view.nodes.into_iter().find(|node| node.name == name)
    }

    /// Fetches a page. Returns `None` unless the response has status 200.
    async fn page(&self, address: SocketAddr, path: &str) -> Option<String> {
        let (status, page) = http::get(address, path, WAIT_TIMEOUT).await.ok()?;
        let is_good = status == StatusCode::OK;
        is_good.then(|| String::from_utf8(page.to_vec()).unwrap())
    }

    /// Rewrites the Secret's mount path in a manifest value to the local directory.
    fn localize(&self, text: &str) -> String {
        let secret = self.directory.join("secret");
        text.replace(MOUNT, secret.to_str().unwrap())
    }

    pub(super) fn log(&self, name: &str) -> File {
        let path = self.directory.join(format!("{name}.log"));
        File::options()
            .create(true)
            .append(true)
            .open(path)
            .unwrap()
    }
}

impl Drop for Platform {
    fn drop(&mut self) {
        self.ingress_task.abort();
        if thread::panicking() {
            let log = fs::read_to_string(self.directory.join("proxy.log")).unwrap_or_default();
            println!("the proxy logged:\n{log}");
        }
        let _ = fs::remove_dir_all(&self.directory);
    }
}

fn pod_document(name: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": { "name": name, "namespace": "infinicache" },
    })
}

fn youngest<'a>(pods: &'a [Pod], node: &str) -> Option<&'a Pod> {
    let mut pods = pods.iter().rev();
    pods.find(|pod| pod.node == node && !pod.leaving)
}

/// Forwards a request for `/node/...` to that node's pod.
async fn forward(
    State((pods, asked)): State<(Pods, RequestedNodes)>,
    mut request: Request,
) -> Response {
    let path = request.uri().path().to_owned();
    let (node, rest) = path[1..].split_once('/').unwrap_or((&path[1..], ""));
    let address = youngest(&pods.lock().unwrap(), node).map(|pod| pod.address);
    let Some(address) = address else {
        asked.lock().unwrap().insert(node.to_owned());
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    };
    *request.uri_mut() = format!("/{rest}").parse().unwrap();
    let forwarding = async { http::exchange(http::connect(address).await?, request).await };
    match forwarding.await {
        Ok(response) => response.map(Body::new),
        Err(_) => StatusCode::BAD_GATEWAY.into_response(),
    }
}
