//! Collects the files about the caches, the operator and the CSI plug-in on a cluster.

use std::collections::BTreeSet;

use futures_util::{StreamExt, future::join, stream};
use infinicache_operator::{Cache, kinds::Kind};
use infinicache_wire::cache_report::CacheReport;
use kube::{
    Api, Client, ResourceExt,
    api::{ApiResource, DynamicObject, ListParams},
    core::GroupVersionKind,
};

use super::{Archive, LOG_BYTES};
use crate::doctor::{
    admin_port::{self, component, is_running_proxy},
    examine::PODS,
    facts::{FetchError, Fetched},
    request::with_timeout,
};

/// The most pods whose logs are collected. A cache on 128 hosts has several hundred nodes and fronts, which log alike.
const MAX_LOGS: usize = 200;

/// How many lines of the end of a log are requested. They are usually within [`LOG_BYTES`].
const LOG_LINES: usize = 2000;

const CONCURRENT_PODS: usize = 8;

/// The files about one pod.
struct PodFiles {
    directory: String,
    texts: Vec<(&'static str, Fetched<String>)>,
    report: Option<Fetched<CacheReport>>,
}

impl Archive {
    /// Adds our objects in all namespaces, or only in `namespace` if the caller may not list the others.
    pub async fn add_cluster(&mut self, client: &Client, namespace: &str) {
        let list = async |resource: ApiResource, which: ListParams| {
            let everywhere = Api::<DynamicObject>::all_with(client.clone(), &resource);
            let found = match with_timeout(everywhere.list(&which)).await {
                Err(FetchError::Forbidden) => {
                    let api = Api::namespaced_with(client.clone(), namespace, &resource);
                    with_timeout(api.list(&which)).await
                }
                found => found,
            };
            found.map(|list| list.items)
        };
        let version = with_timeout(client.apiserver_version()).await;
        self.add_json("kubernetes.json", version);
        let caches = list(ApiResource::erase::<Cache>(&()), ListParams::default()).await;
        self.add_json("caches.json", caches);
        let pods = list(Kind::POD.resource(), ListParams::default().labels(PODS)).await;
        self.add_json("pods.json", pods.as_ref());
        let mut pods = pods.unwrap_or_default();

        let events = ApiResource::from_gvk(&GroupVersionKind::gvk("", "v1", "Event"));
        for namespace in BTreeSet::from_iter(pods.iter().filter_map(ResourceExt::namespace)) {
            let api = Api::<DynamicObject>::namespaced_with(client.clone(), &namespace, &events);
            let warnings = ListParams::default().fields("type=Warning").limit(1000);
            let found = with_timeout(api.list(&warnings)).await.map(|list| {
                // The namespace also has other programs, whose events may quote anything.
                let is_ours = |event: &&DynamicObject| {
                    let object = &event.data["involvedObject"];
                    object["kind"] == "Cache"
                        || pods.iter().any(|pod| object["name"] == pod.name_any())
                };
                Vec::from_iter(list.items.iter().filter(is_ours).cloned())
            });
            self.add_json(&format!("{namespace}/warnings.json"), found);
        }

        pods.sort_by_key(|pod| {
            let is_numerous = !["proxy", "operator", "doorman"].contains(&component(pod));
            (is_numerous, !has_restarted(pod))
        });
        let files = stream::iter(pods.iter().take(MAX_LOGS)).map(|pod| pod_files(client, pod));
        let mut files = files.buffered(CONCURRENT_PODS);
        while let Some(PodFiles {
            directory,
            texts,
            report,
        }) = files.next().await
        {
            for (name, text) in texts {
                self.add(&format!("{directory}/{name}"), text);
            }
            if let Some(report) = report {
                self.add_report(&format!("{directory}/report.json"), report);
            }
        }
    }
}

fn has_restarted(pod: &DynamicObject) -> bool {
    let mut statuses = pod.data["status"]["containerStatuses"]
        .as_array()
        .into_iter()
        .flatten();
    statuses.any(|status| status["restartCount"] != 0)
}

async fn pod_files(client: &Client, pod: &DynamicObject) -> PodFiles {
    let namespace = pod.namespace().unwrap_or_default();
    let name = pod.name_any();
    // Ours comes first. The others are sidecars, which may log anything.
    let container = pod.data["spec"]["containers"][0]["name"]
        .as_str()
        .unwrap_or_default();
    let log = format!(
        "/api/v1/namespaces/{namespace}/pods/{name}/log?container={container}&tailLines={LOG_LINES}\
         &limitBytes={LOG_BYTES}"
    );
    let mut files = PodFiles {
        directory: format!("{namespace}/{name}"),
        texts: vec![("log.txt", admin_port::text(client, &log).await)],
        report: None,
    };
    if has_restarted(pod) {
        let previous = admin_port::text(client, &format!("{log}&previous=true")).await;
        files.texts.push(("previous-log.txt", previous));
    }
    // A request to a node would wake it, and the leader has their metrics.
    if is_running_proxy(pod) {
        let metrics = admin_port::page(client, &namespace, &name, "metrics");
        let (metrics, report) = join(metrics, admin_port::report(client, &namespace, &name)).await;
        files.texts.push(("metrics.txt", metrics));
        files.report = Some(report);
    }
    files
}
