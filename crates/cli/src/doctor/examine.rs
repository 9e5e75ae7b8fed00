//! Collects the facts from the Kubernetes API.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use infinicache_operator::Cache;
use kube::{
    Api, Client, ResourceExt,
    api::{ApiResource, DynamicObject, ListParams, PostParams},
    core::GroupVersionKind,
};
use serde_json::json;

use super::{
    admin_port::leader_report,
    facts::{Facts, FetchError, Fetched, WakeOutcome, text_at},
    request::with_timeout,
    wake::try_wake,
};

/// The maximum number of objects per list request.
const LIST_LIMIT: u32 = 1000;

/// The namespace of Knative Serving.
const SERVING: &str = "knative-serving";

/// The Knative ConfigMaps to check.
const SETTINGS: [&str; 4] = [
    "config-autoscaler",
    "config-defaults",
    "config-features",
    "config-network",
];

/// The label selector for the pods of the nodes and the proxy.
pub(super) const PODS: &str = "app.kubernetes.io/part-of=infinicache";

/// The field selector for warning events about pods.
const WARNINGS: &str = "type=Warning,involvedObject.kind=Pod";

/// The permissions that the proxy needs, as group, resource and verb.
const RIGHTS: [(&str, &str, &str); 6] = [
    ("serving.knative.dev", "services", "get"),
    ("serving.knative.dev", "services", "list"),
    ("serving.knative.dev", "services", "watch"),
    ("", "pods", "get"),
    ("", "pods", "list"),
    ("", "pods", "watch"),
];

/// The cache to examine, and how.
#[derive(Clone, Debug)]
pub struct ExamineOptions {
    /// The namespace of the pool.
    pub namespace: String,
    /// The label selector for the nodes' Services.
    pub selector: String,
    /// The name of the Secret, and of the proxy's Deployment and ConfigMap.
    pub name: String,
    /// True if this process runs inside the cluster.
    pub inside: bool,
    /// True to test wakes.
    pub wakes: bool,
}

/// Fetches everything that the checks need.
pub async fn examine(client: &Client, place: &ExamineOptions) -> Facts {
    let fetcher = Fetcher { client, place };
    let ours = place.namespace.as_str();
    let proxy = fetcher.get("apps", "Deployment", ours, &place.name).await;
    let pool = labelled(&place.selector);
    let nodes = fetcher.list("serving.knative.dev", "Service", ours, &pool);
    let nodes = nodes.await;
    let all = ListParams::default();
    let warnings = all.clone().fields(WARNINGS);
    let mut settings = BTreeMap::new();
    for name in SETTINGS {
        let seen = fetcher.get("", "ConfigMap", SERVING, name).await;
        settings.insert(name, seen);
    }
    let node_service = format!("{}-nodes", place.name);
    let pods = fetcher.list("", "Pod", ours, &labelled(PODS)).await;
    let caches = match proxy {
        Err(FetchError::Missing) => fetcher.caches().await.unwrap_or_default(),
        _ => Vec::new(),
    };
    Facts {
        namespace: place.namespace.clone(),
        secret_name: place.name.clone(),
        kubernetes: fetcher.version().await,
        serving: fetcher.list("apps", "Deployment", SERVING, &all).await,
        kourier: fetcher
            .list("apps", "Deployment", "kourier-system", &all)
            .await,
        settings,
        rights: fetcher.rights(&proxy).await,
        secret: fetcher.get("", "Secret", ours, &place.name).await,
        policies: fetcher
            .list("networking.k8s.io", "NetworkPolicy", ours, &all)
            .await,
        node_service: fetcher.get("", "Service", ours, &node_service).await,
        configuration: fetcher.get("", "ConfigMap", ours, &place.name).await,
        report: match &pods {
            Ok(pods) => leader_report(client, ours, pods).await,
            Err(error) => Err(error.clone()),
        },
        caches,
        pods,
        events: fetcher.list("", "Event", ours, &warnings).await,
        wakes: wakes(&nodes, place).await,
        proxy,
        nodes,
    }
}

fn labelled(labels: &str) -> ListParams {
    ListParams::default().labels(labels)
}

/// A Kubernetes client that fetches objects for one cache.
struct Fetcher<'a> {
    client: &'a Client,
    place: &'a ExamineOptions,
}

impl Fetcher<'_> {
    fn api(&self, group: &str, kind: &str, namespace: &str) -> Api<DynamicObject> {
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, "v1", kind));
        Api::namespaced_with(self.client.clone(), namespace, &resource)
    }

    async fn get(
        &self,
        group: &str,
        kind: &str,
        namespace: &str,
        name: &str,
    ) -> Fetched<DynamicObject> {
        with_timeout(self.api(group, kind, namespace).get(name)).await
    }

    async fn list(
        &self,
        group: &str,
        kind: &str,
        namespace: &str,
        which: &ListParams,
    ) -> Fetched<Vec<DynamicObject>> {
        let which = which.clone().limit(LIST_LIMIT);
        let list = with_timeout(self.api(group, kind, namespace).list(&which)).await?;
        Ok(list.items)
    }

    async fn caches(&self) -> Fetched<Vec<DynamicObject>> {
        let api = Api::all_with(self.client.clone(), &ApiResource::erase::<Cache>(&()));
        Ok(with_timeout(api.list(&ListParams::default())).await?.items)
    }

    async fn version(&self) -> Fetched<String> {
        Ok(with_timeout(self.client.apiserver_version())
            .await?
            .git_version)
    }

    /// Checks each required permission for the proxy's service account.
    async fn rights(&self, proxy: &Fetched<DynamicObject>) -> Vec<(String, Fetched<bool>)> {
        let account = proxy.as_ref().ok();
        let account = account.and_then(|it| text_at(it, "/spec/template/spec/serviceAccountName"));
        let account = account.unwrap_or_else(|| format!("{}-proxy", self.place.name));
        let mut rights = Vec::new();
        for (group, resource, verb) in RIGHTS {
            let what = match group {
                "" => format!("{verb} {resource}"),
                group => format!("{verb} {resource}.{group}"),
            };
            rights.push((what, self.right(&account, group, resource, verb).await));
        }
        rights
    }

    async fn right(&self, account: &str, group: &str, resource: &str, verb: &str) -> Fetched<bool> {
        let namespace = &self.place.namespace;
        // The namespaced review, which a namespace administrator is also allowed to create.
        let kind = "LocalSubjectAccessReview";
        let spec = json!({
            "user": format!("system:serviceaccount:{namespace}:{account}"),
            "groups": [
                "system:serviceaccounts",
                format!("system:serviceaccounts:{namespace}"),
                "system:authenticated",
            ],
            "resourceAttributes": {
                "namespace": namespace,
                "group": group,
                "resource": resource,
                "verb": verb,
            },
        });
        let api = self.api("authorization.k8s.io", kind, namespace);
        let review = DynamicObject {
            types: Some(kube::core::TypeMeta {
                api_version: "authorization.k8s.io/v1".into(),
                kind: kind.into(),
            }),
            metadata: kube::core::ObjectMeta {
                namespace: Some(namespace.clone()),
                ..kube::core::ObjectMeta::default()
            },
            data: json!({ "spec": spec }),
        };
        let review = with_timeout(api.create(&PostParams::default(), &review)).await?;
        Ok(text_at(&review, "/status/allowed").as_deref() == Some("true"))
    }
}

/// Tries to wake each node that has a URL. There are few, so all are tried concurrently.
async fn wakes(
    nodes: &Fetched<Vec<DynamicObject>>,
    place: &ExamineOptions,
) -> BTreeMap<String, WakeOutcome> {
    let nodes = nodes.iter().flatten().filter_map(|node| {
        let url = text_at(node, "/status/address/url").or_else(|| text_at(node, "/status/url"))?;
        Some((node.name_any(), url))
    });
    let wake = async |(node, url): (String, String)| {
        let seen = match (place.wakes, place.inside) {
            (false, _) => WakeOutcome::NotTried("--no-wake was given"),
            (true, false) => {
                WakeOutcome::NotTried("their names do not resolve outside the cluster")
            }
            (true, true) => try_wake(&node, &url).await,
        };
        (node, seen)
    };
    join_all(nodes.map(wake)).await.into_iter().collect()
}
