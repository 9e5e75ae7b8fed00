//! Lists the cluster's hosts, and chooses those on which a pod may start.

use std::{sync::Arc, time::Duration};

use infinicache_manifests::{Map, hosts::DEAD_HOST_TAINTS};
use kube::{
    Client, Error, ResourceExt,
    api::{DynamicObject, ListParams},
};
use serde_json::Value;
use tokio::{sync::Mutex, time::Instant};

use crate::{kinds::Kind, observed::condition, quantity};

/// How long all caches share one list.
const MAX_AGE: Duration = Duration::from_mins(1);

/// The number of hosts in one response. Each has up to 50 KB.
const PAGE: u32 = 100;

/// The prefix of the taints that Kubernetes sets while a host is cordoned, down or under pressure.
const CONDITION_TAINTS: &str = "node.kubernetes.io/";

/// A host that is ready or cordoned.
#[derive(Clone, Debug)]
pub(crate) struct Host {
    pub(crate) name: String,
    /// The bytes that pods can request.
    pub(crate) memory: Option<u64>,
    /// The most pods that it runs.
    pub(crate) pods: Option<usize>,
    is_cordoned: bool,
    labels: Map,
    taints: Vec<Value>,
}

/// The last list of hosts, and its time.
#[derive(Debug, Default)]
pub struct HostList(Mutex<Option<(Instant, Arc<[Host]>)>>);

impl HostList {
    /// Returns the hosts on which a pod with this spec may start now. There are none for an operator that
    /// is restricted to namespaces.
    pub(crate) async fn for_pod(&self, client: &Client, pod: &Value) -> Result<Vec<Host>, Error> {
        let hosts = self.all(client).await?;
        let open = hosts.iter().filter(|host| !host.is_cordoned);
        Ok(open.filter(|host| host.admits(pod)).cloned().collect())
    }

    /// Like [`Self::for_pod`], with the hosts that are closed only for a while. Sizes outlast a drain.
    pub(crate) async fn for_sizing(
        &self,
        client: &Client,
        pod: &Value,
    ) -> Result<Vec<Host>, Error> {
        let is_temporary = |taint: &Value| {
            let key = taint["key"].as_str().unwrap_or_default();
            key.starts_with(CONDITION_TAINTS)
        };
        let mut hosts = self.all(client).await?.to_vec();
        for host in &mut hosts {
            host.taints.retain(|taint| !is_temporary(taint));
        }
        hosts.retain(|host| host.admits(pod));
        Ok(hosts)
    }

    async fn all(&self, client: &Client) -> Result<Arc<[Host]>, Error> {
        let mut last = self.0.lock().await;
        let hosts = match &*last {
            Some((listed_at, hosts)) if listed_at.elapsed() < MAX_AGE => hosts.clone(),
            _ => last
                .insert((Instant::now(), list(client).await?.into()))
                .1
                .clone(),
        };
        Ok(hosts)
    }
}

async fn list(client: &Client) -> Result<Vec<Host>, Error> {
    let mut hosts = Vec::new();
    let mut params = ListParams::default().limit(PAGE);
    loop {
        let page = match Kind::HOST.api_in(client, None).list(&params).await {
            Err(Error::Api(status)) if status.code == 403 => return Ok(Vec::new()),
            page => page?,
        };
        hosts.extend(page.items.iter().filter_map(Host::read));
        params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        if params.continue_token.is_none() {
            return Ok(hosts);
        }
    }
}

impl Host {
    fn read(host: &DynamicObject) -> Option<Self> {
        let spec = &host.data["spec"];
        let allocatable = |resource: &str| {
            quantity::bytes(host.data["status"]["allocatable"][resource].as_str()?)
        };
        let is_cordoned = spec["unschedulable"] == true;
        // A drained host is often restarted before it is uncordoned.
        (condition(host, "Ready")?.is_true() || is_cordoned).then(|| Self {
            name: host.name_any(),
            memory: allocatable("memory"),
            pods: allocatable("pods").map(|pods| pods as usize),
            is_cordoned,
            labels: host.labels().clone(),
            taints: spec["taints"].as_array().cloned().unwrap_or_default(),
        })
    }

    fn admits(&self, pod: &Value) -> bool {
        let mut selector = pod["nodeSelector"].as_object().into_iter().flatten();
        let is_harmless = |taint: &Value| {
            let mut tolerations = pod["tolerations"].as_array().into_iter().flatten();
            taint["effect"] == "PreferNoSchedule"
                || !DEAD_HOST_TAINTS.iter().any(|key| taint["key"] == *key)
                    && tolerations.any(|toleration| tolerates(toleration, taint))
        };
        selector.all(|(key, value)| self.labels.get(key).is_some_and(|label| value == label))
            && self.taints.iter().all(is_harmless)
    }
}

fn tolerates(toleration: &Value, taint: &Value) -> bool {
    let both =
        |field: &str| [toleration, taint].map(|object| object[field].as_str().unwrap_or_default());
    let [wanted, actual] = both("value");
    let covers = |[wanted, actual]: [&str; 2]| wanted.is_empty() || wanted == actual;
    covers(both("key"))
        && covers(both("effect"))
        && (toleration["operator"] == "Exists" || wanted == actual)
}
