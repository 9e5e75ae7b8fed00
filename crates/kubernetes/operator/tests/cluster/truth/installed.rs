//! Tests the installed operator and doorman on a real API server, each with its own permissions.

use std::{
    fs::{self, File},
    path::PathBuf,
    time::Duration,
};

use infinicache_operator::{
    Context, OperatorSettings,
    install::{self, Installation},
    kinds::Kind,
    proxies::ClusterProxies,
    reconcile, roster,
};
use kube::{
    Api, Client, Error, ResourceExt,
    api::{DeleteParams, DynamicObject, ListParams, Patch, PatchParams, PostParams},
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::{
    process::{Child, Command},
    time,
};

use super::server::{Server, make, namespace};
use crate::{
    api::admission::admitted,
    buckets::{misspelled_specs, rejected_specs},
    world::CACHE,
};

const DEADLINE: Duration = Duration::from_secs(90);

pub(super) async fn until<T>(what: &str, mut poll: impl AsyncFnMut() -> Option<T>) -> T {
    let found = time::timeout(DEADLINE, async {
        loop {
            if let Some(found) = poll().await {
                return found;
            }
            time::sleep(Duration::from_millis(200)).await;
        }
    });
    found.await.unwrap_or_else(|_| panic!("timed out: {what}"))
}

pub(super) async fn get(admin: &Client, kind: Kind, namespace: &str, name: &str) -> Option<Value> {
    let found = kind.api(admin, namespace).get_opt(name).await.unwrap();
    found.map(|it| json!(it))
}

pub(super) fn cache(name: &str, spec: &Value) -> Value {
    let metadata = json!({ "name": name, "namespace": "acme" });
    json!({ "apiVersion": CACHE.api_version(), "kind": CACHE.kind, "metadata": metadata, "spec": spec })
}

/// A process of the operator.
struct Replica {
    process: Child,
    log: PathBuf,
}

impl Replica {
    async fn start(server: &Server, name: &str) -> Self {
        let [kubeconfig, log] = ["json", "log"].map(|it| server.file(&format!("{name}.{it}")));
        let token = server.token(install::NAME).await;
        fs::write(&kubeconfig, server.kubeconfig(&token).to_string()).unwrap();
        let process = Command::new(env!("CARGO_BIN_EXE_infinicache-operator"))
            .env("KUBECONFIG", kubeconfig)
            .env("POD_NAME", name)
            .env("INFINICACHE_ADMIN_PORT", "0")
            .env("INFINICACHE_LOG", "info")
            .env("INFINICACHE_LOG_FORMAT", "json")
            .stderr(File::create(&log).unwrap())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        Self { process, log }
    }

    fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.process.id().unwrap().try_into().unwrap());
        kill_process(pid.unwrap(), signal).unwrap();
    }

    async fn until_logged(&self, event: &str) {
        let field = format!(r#""event":"{event}""#);
        let log = || fs::read_to_string(&self.log).unwrap();
        until(event, async || log().contains(&field).then_some(())).await;
    }
}

#[tokio::test]
#[ignore = "needs kube-apiserver, kube-controller-manager and etcd"]
async fn operator_fails_over_and_caches_keep_permissions() {
    let mut server = Server::start().await;
    let [admin, _] = server.install().await;
    make(&admin, namespace("acme")).await;
    let mut first = Replica::start(&server, "first").await;
    first.until_logged("leadership_acquired").await;
    let mut second = Replica::start(&server, "second").await;

    // To the standby, a frozen leader looks like one on a dead host.
    first.signal(Signal::STOP);
    make(&admin, cache("media", &json!({}))).await;
    second.until_logged("leadership_acquired").await;
    let proxies = async || get(&admin, Kind::DEPLOYMENT, "acme", "media-proxy").await;
    until("the new leader reconciles", proxies).await;
    first.signal(Signal::CONT);
    first.until_logged("leadership_lost").await;

    default_tolerations_are_shortened(&admin).await;

    for replica in [&mut first, &mut second] {
        replica.signal(Signal::TERM);
        let ended = time::timeout(DEADLINE, replica.process.wait()).await;
        assert!(ended.unwrap().unwrap().success());
    }
    let lease = get(&admin, Kind::LEASE, install::NAMESPACE, install::NAME).await;
    assert_eq!(lease.unwrap()["spec"]["holderIdentity"], Value::Null);

    let cluster_roles = Kind {
        kind: "ClusterRole",
        plural: "clusterroles",
        ..Kind::ROLE
    };
    let api = Api::<DynamicObject>::all_with(admin.clone(), &cluster_roles.resource());
    for document in install::documents(&Installation::default()) {
        if document["kind"] == cluster_roles.kind {
            let name = document["metadata"]["name"].as_str().unwrap();
            api.delete(name, &DeleteParams::default()).await.unwrap();
        }
    }
    let proxy = server.token_in("acme", "media-proxy").await;
    let (proxy, all) = (server.client(&proxy).await, ListParams::default());
    let operator = server.client(&server.token(install::NAME).await).await;
    let is_revoked = async || Kind::NODE.api(&operator, "acme").list(&all).await.err();
    until("the ClusterRoles are gone", is_revoked).await;
    for kind in [Kind::NODE, Kind::POD] {
        kind.api(&proxy, "acme").list(&all).await.unwrap();
        assert!(kind.api(&proxy, "default").list(&all).await.is_err());
    }
    assert!(
        get(&proxy, Kind::LEASE, "acme", "media-proxy")
            .await
            .is_some()
    );
}

/// Creates a pod without tolerations, as Knative does.
async fn default_tolerations_are_shortened(admin: &Client) {
    let labels = json!({ "infinicache.io/cache": "other" });
    let pod = json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": { "name": "node", "namespace": "acme", "labels": labels },
        "spec": { "serviceAccountName": "media-proxy", "containers": [{ "name": "it", "image": "node" }] },
    });
    make(admin, pod).await;
    until("the tolerations are shortened", async || {
        let pod = get(admin, Kind::POD, "acme", "node").await?;
        let seconds = [0, 1].map(|index| &pod["spec"]["tolerations"][index]["tolerationSeconds"]);
        (seconds == [10, 10]).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "needs kube-apiserver, kube-controller-manager and etcd"]
async fn doormen_maintain_dual_stack_endpoints() {
    let mut server = Server::start().await;
    let [admin, operator] = server.install().await;
    make(&admin, namespace("acme")).await;
    ip_blocks_are_validated(&admin).await;
    for (spec, expected) in rejected_specs().into_iter().chain(misspelled_specs()) {
        let object = serde_json::from_value(cache("checked", &spec)).unwrap();
        let (api, params) = (CACHE.api(&admin, "acme"), PostParams::default());
        let error = api.create(&params, &object).await.expect_err(expected);
        assert!(error.to_string().contains(expected), "{error}");
    }
    let pods = ready_doormen(&admin).await;
    let range = json!({ "cidr": "192.0.2.0/24", "except": ["192.0.2.0/28"] });
    let spec = json!({
        "idle": { "hibernateAfter": "1h" },
        "service": { "type": "LoadBalancer", "ipFamilyPolicy": "RequireDualStack" },
        "access": { "clients": [{ "ipBlock": range }] },
    });
    make(&admin, cache("media", &spec)).await;
    let settings = OperatorSettings {
        version: "1.0".into(),
        proxy_image: "proxy:1.0".into(),
        node_image: "node:1.0".into(),
        knative_namespace: "knative-serving".into(),
        monitoring_namespace: "monitoring".into(),
        namespace: install::NAMESPACE.into(),
    };
    // No proxy has an address, so none is queried.
    let context = Context::new(operator, ClusterProxies::default(), settings);
    let addresses = async || {
        let mut addresses = Vec::new();
        for name in ["media-door", "media-door-2"] {
            let slice = get(&admin, Kind::SLICE, "acme", name).await?;
            let endpoints = slice["endpoints"].as_array()?.iter();
            addresses.extend(endpoints.map(|it| it["addresses"][0].clone()));
        }
        Some(addresses)
    };
    let all = until("the cache has both slices", async || {
        reconcile(&context, "acme", "media").await.ok()?;
        addresses().await
    });
    assert_eq!(all.await, ["192.0.2.1", "192.0.2.2", "100::1", "100::2"]);
    let service = get(&admin, Kind::SERVICE, "acme", "media").await.unwrap();
    assert_eq!(service["spec"]["externalTrafficPolicy"], "Local");
    assert_eq!(
        service["spec"]["loadBalancerSourceRanges"][0],
        range["cidr"]
    );
    let policy = get(&admin, Kind::POLICY, "acme", "media-proxy")
        .await
        .unwrap();
    assert_eq!(
        policy["spec"]["ingress"][0]["from"],
        json!([{ "ipBlock": range }])
    );

    let doorman = server
        .client(&server.token(install::DOORMAN_NAME).await)
        .await;
    let start = |pod: &String| {
        tokio::spawn(roster::run(
            doorman.clone(),
            install::NAMESPACE.into(),
            pod.clone(),
        ))
    };
    let dying = start(&pods[0]);
    let lease = async || get(&admin, Kind::LEASE, install::NAMESPACE, &pods[0]).await;
    until("the first doorman has a Lease", lease).await;
    dying.abort();
    start(&pods[1]);
    let survivor = async || {
        addresses()
            .await
            .filter(|it| *it == ["192.0.2.2", "100::2"])
    };
    until("the dead doorman is removed", survivor).await;

    other_slices_are_closed_to(&doorman, &admin).await;
    runtime_is_fixed_once_nodes_exist(&admin).await;
    volume_example_gets_its_pods_and_secret(&admin, &context).await;
}

/// Applies `examples/volume.yaml` with the restricted Pod Security profile. Mounting it requires a kubelet.
async fn volume_example_gets_its_pods_and_secret(
    admin: &Client,
    context: &Context<ClusterProxies>,
) {
    let mut restricted = namespace("example");
    restricted["metadata"]["labels"] =
        json!({ "pod-security.kubernetes.io/enforce": "restricted" });
    make(admin, restricted).await;
    let text = include_str!("../../../../../../examples/volume.yaml");
    let documents: Vec<Value> = serde_saphyr::from_multiple(text).unwrap();
    let strict = PatchParams::apply("example").validation_strict();
    for (kind, document) in [CACHE, Kind::DEPLOYMENT].into_iter().zip(&documents) {
        let name = document["metadata"]["name"].as_str().unwrap();
        let api = kind.api(admin, "example");
        let patch = Patch::Apply(document);
        api.patch(name, &strict, &patch).await.unwrap();
    }

    let pods = Kind::POD.api(admin, "example");
    let readers = ListParams::default().labels("app=reader");
    let reader = async || pods.list(&readers).await.unwrap().items.pop();
    let reader = until("a reader is admitted", reader).await;
    let volume = &reader.data["spec"]["volumes"][0]["csi"];
    let name = volume["nodePublishSecretRef"]["name"].as_str().unwrap();
    let secret = async || {
        reconcile(context, "example", "models").await.ok()?;
        get(admin, Kind::SECRET, "example", name).await
    };
    until("the volume's Secret exists", secret).await;
}

async fn runtime_is_fixed_once_nodes_exist(admin: &Client) {
    make(admin, cache("new", &json!({}))).await;
    let (api, params) = (CACHE.api(admin, "acme"), PatchParams::default());
    let patch = Patch::Merge(json!({ "spec": { "nodes": { "runtime": "Pods" } } }));
    api.patch("new", &params, &patch).await.unwrap();
    let error = api.patch("media", &params, &patch).await.unwrap_err();
    assert!(error.to_string().contains("nodes.runtime"), "{error}");
}

/// Makes the pods of the doormen ready with an address of each family, and returns their names.
async fn ready_doormen(admin: &Client) -> Vec<String> {
    let api = Kind::POD.api(admin, install::NAMESPACE);
    let doormen = ListParams::default().labels("app.kubernetes.io/component=doorman");
    let pods = async || Some(api.list(&doormen).await.unwrap().items).filter(|it| it.len() == 2);
    let pods = until("the doormen have pods", pods).await;
    for (pod, number) in pods.iter().zip(1..) {
        let [ipv6, ipv4] = [format!("100::{number}"), format!("192.0.2.{number}")];
        let patch = Patch::Merge(json!({ "status": {
            "podIP": ipv6,
            "podIPs": [{ "ip": ipv6 }, { "ip": ipv4 }],
            "conditions": [{ "type": "Ready", "status": "True" }],
        } }));
        let (name, params) = (pod.name_any(), PatchParams::default());
        api.patch_status(&name, &params, &patch).await.unwrap();
    }
    pods.iter().map(ResourceExt::name_any).collect()
}

async fn other_slices_are_closed_to(doorman: &Client, admin: &Client) {
    let metadata = json!({ "name": "other", "namespace": "acme" });
    let (version, kind) = (Kind::SLICE.api_version(), Kind::SLICE.kind);
    let slice =
        json!({ "apiVersion": version, "kind": kind, "metadata": metadata, "addressType": "IPv4" });
    make(admin, slice).await;
    let api = Kind::SLICE.api(doorman, "acme");
    let service = json!({ "kubernetes.io/service-name": "other" });
    for (name, patch) in [
        (
            "other",
            json!({ "endpoints": [{ "addresses": ["192.0.2.9"] }] }),
        ),
        ("media-door", json!({ "metadata": { "labels": service } })),
    ] {
        let refusal = api
            .patch(name, &PatchParams::default(), &Patch::Merge(patch))
            .await;
        assert!(
            matches!(&refusal, Err(Error::Api(it)) if it.code == 422),
            "{refusal:?}"
        );
    }
}

/// Checks that the real and the in-memory API server accept the same `access.clients` entries.
async fn ip_blocks_are_validated(admin: &Client) {
    let block =
        |cidr: &str, except: &[&str]| json!({ "ipBlock": { "cidr": cidr, "except": except } });
    let dry_run = PostParams {
        dry_run: true,
        ..PostParams::default()
    };
    for (clients, is_valid) in [
        (block("0.0.0.0/0", &[]), true),
        (block("2001:db8::/32", &["2001:db8:1::/48"]), true),
        (json!({ "podSelector": {} }), true),
        (block("192.0.2.1", &[]), false),
        (block("192.0.2.1/24", &[]), false),
        (block("192.0.2.0/24", &["192.0.2.0/24"]), false),
        (block("192.0.2.0/24", &["198.51.100.0/28"]), false),
        (block("192.0.2.0/24", &["2001:db8::/32"]), false),
        (block("192.0.2.0/24", &["office"]), false),
        (
            json!({ "ipBlock": { "cidr": "0.0.0.0/0" }, "podSelector": {} }),
            false,
        ),
    ] {
        let document = cache("checked", &json!({ "access": { "clients": [clients] } }));
        let object = serde_json::from_value(document.clone()).unwrap();
        let created = CACHE.api(admin, "acme").create(&dry_run, &object).await;
        assert_eq!(created.is_ok(), is_valid, "{clients}: {created:?}");
        let in_memory = admitted("caches", document);
        assert_eq!(in_memory.is_ok(), is_valid, "{clients}: {in_memory:?}");
    }
}
