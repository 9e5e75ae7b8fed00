//! Watches nodes and their pods through the Kubernetes API.

mod activator;
mod cluster;
mod deployment;
mod lease;
mod pod;
mod retention;
mod service;
#[cfg(test)]
mod tests;
mod watch;

use std::time::{Duration, SystemTime};

use anyhow::Context;
use futures_util::{StreamExt, stream};
use infinicache_wire::cache_report::NODE_LABEL;
use k8s_openapi::jiff::Timestamp;
use kube::{
    Api, Client,
    api::{ApiResource, DynamicObject},
    core::GroupVersionKind,
};
use tokio::{sync::watch::Sender, time};

pub use self::activator::Activator;
use self::{
    activator::Routes,
    cluster::{Cluster, ResourceKind, Running},
    lease::LeaseWitness,
    pod::Deadlines,
};
use crate::{
    config::{Discovery, NodeRuntime},
    observation::Observation,
    witness::Witness,
};

/// The timeout for connecting to the API server.
const CONNECT_DEADLINE: Duration = Duration::from_secs(5);

/// The read timeout, which must exceed the duration of a watch.
const READ_TIMEOUT: Duration = Duration::from_secs(90);

/// The interval at which pod deadlines are checked.
const DEADLINE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A watcher for the Services and pods of one pool.
#[derive(Clone)]
pub struct ClusterWatcher {
    client: Client,
    namespace: String,
    selector: String,
    host_dead_after: Duration,
    runtime: NodeRuntime,
    routes: Sender<Option<Routes>>,
    running: Sender<Running>,
}

impl ClusterWatcher {
    /// Creates an API client from the in-cluster configuration or a kubeconfig.
    ///
    /// No request is sent yet.
    ///
    /// # Errors
    ///
    /// Fails if there is no valid Kubernetes configuration.
    pub async fn new(discovery: &Discovery) -> anyhow::Result<Self> {
        let mut config = kube::Config::infer()
            .await
            .context("no Kubernetes configuration found: run in a pod or provide a kubeconfig")?;
        config.connect_timeout = Some(CONNECT_DEADLINE);
        config.read_timeout = Some(READ_TIMEOUT);
        // Start the read timeout at each request, not at the connection's last use.
        config.reset_reader_on_write = true;
        let namespace = discovery.namespace.clone();
        let namespace = namespace.unwrap_or_else(|| config.default_namespace.clone());
        let client = Client::try_from(config).context("invalid Kubernetes configuration")?;
        Ok(Self {
            client,
            namespace,
            selector: discovery.selector.clone(),
            host_dead_after: discovery.host_dead_after,
            runtime: discovery.node_runtime,
            routes: Sender::default(),
            running: Sender::default(),
        })
    }

    /// Returns a witness backed by the `Lease` called `name` in the nodes' namespace.
    pub fn witness(&self, name: String) -> impl Witness + use<> {
        LeaseWitness::new(Api::namespaced(self.client.clone(), &self.namespace), name)
    }

    /// Returns the activator that wakes need, unless Knative runs the nodes.
    pub fn activator(&self) -> Option<Activator> {
        (self.runtime == NodeRuntime::Pods)
            .then(|| Activator::new(self.api("apps", "Deployment"), self.routes.subscribe()))
    }

    /// Watches forever, and calls `on_change` whenever the observation changes.
    ///
    /// The first call happens once all Services are listed, even if the pods are not. Each failure
    /// calls `failed` with a one-word reason.
    pub async fn run(
        self,
        failed: impl Fn(&'static str) + Clone + Send,
        mut on_change: impl FnMut(Observation),
    ) {
        let (kind, nodes, pod_label) = match self.runtime {
            NodeRuntime::Knative => (
                ResourceKind::Service,
                self.api("serving.knative.dev", "Service"),
                service::SERVICE_LABEL,
            ),
            NodeRuntime::Pods => (
                ResourceKind::Deployment,
                self.api("apps", "Deployment"),
                NODE_LABEL,
            ),
        };
        let pods = self.api("", "Pod");
        let watch = |sort, api, selector: &str| {
            let events = watch::events(api, selector, sort, failed.clone());
            events.map(move |event| (sort, event)).boxed()
        };
        let mut events = stream::select(
            watch(kind, nodes, &self.selector),
            watch(ResourceKind::Pod, pods, pod_label),
        );
        let mut cluster = Cluster::default();
        let mut reported = None;
        loop {
            tokio::select! {
                next = events.next() => match next {
                    Some((sort, event)) => cluster.apply(sort, event),
                    None => return,
                },
                () = time::sleep(DEADLINE_CHECK_INTERVAL), if cluster.has_deadlines() => {}
            }
            let at = Deadlines {
                now: Timestamp::try_from(SystemTime::now()).unwrap_or_default(),
                host_dead_after: self.host_dead_after,
            };
            let Some(seen) = cluster.observation(at) else {
                continue;
            };
            self.routes.send_replace(Some(cluster.routes()));
            self.running.send_replace(cluster.running());
            if reported.as_ref() != Some(&seen) {
                on_change(seen.clone());
                reported = Some(seen);
            }
        }
    }

    fn api(&self, group: &str, kind: &str) -> Api<DynamicObject> {
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, "v1", kind));
        Api::namespaced_with(self.client.clone(), &self.namespace, &resource)
    }
}
