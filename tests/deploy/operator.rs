//! Checks that a cluster would accept the operator's installation and the objects it generates.

use clap::{Args, Command};
use infinicache_operator::{
    Cache, OperatorSettings,
    desired::{Desired, secrets::NewSecrets},
    install::{self, Installation},
    kinds::Kind,
};
use infinicache_wire::NodeClass;
use serde_json::{Value, json};

use crate::{
    knative,
    policy::{Endpoint, Port, allows, pod},
    refusals::{VERSIONS, validated},
};

/// Returns `Cache` resources that together use a wide range of the spec's fields.
fn caches() -> [Cache; 3] {
    let specs = [
        json!({}),
        json!({
            "code": { "data": 4, "parity": 2 },
            "nodes": { "min": 2, "max": 500, "memory": "1.5Gi", "cpu": "500m", "surviveOutage": "1h" },
            "images": { "pullSecrets": [{ "name": "registry" }] },
            "access": {
                "passwordSecretRef": { "name": "own" },
                "tls": { "secretRef": { "name": "tls" }, "clientCASecretRef": { "name": "ca" } },
                "createBuckets": true,
                "mirrorClients": [{ "ipBlock": { "cidr": "198.51.100.0/24" } }],
                "clients": [
                    { "namespaceSelector": { "matchLabels": { "team": "web" } } },
                    { "ipBlock": { "cidr": "192.0.2.0/24" } },
                ],
            },
            "buckets": [{ "name": "models", "origin": "s3://weights" }],
            "mirrors": [{ "type": "HuggingFace" }],
            "service": { "type": "LoadBalancer", "annotations": { "a": "b" } },
            "proxies": { "podTemplate": { "spec": { "tolerations": [{ "key": "cache" }] } } },
        }),
        json!({
            "access": { "usersSecretRef": { "name": "acl" } },
            "code": { "survive": "Host" },
            "nodes": { "runtime": "Pods", "tolerations": [{ "key": "gpu" }] },
            "fronts": {},
            "zone": "a",
            "buckets": [{ "name": "model", "origin": "hf://org/name@main" }],
            "preload": [{ "source": "model/a" }, { "source": "model/b", "pin": true }],
        }),
    ];
    specs.map(cache)
}

pub(crate) fn cache(spec: Value) -> Cache {
    let document = json!({
        "apiVersion": "infinicache.io/v1alpha1",
        "kind": "Cache",
        "metadata": { "name": "media", "namespace": "acme", "uid": "1" },
        "spec": spec,
    });
    serde_json::from_value(document).unwrap()
}

pub(crate) fn settings() -> OperatorSettings {
    OperatorSettings {
        version: "1".into(),
        proxy_image: "proxy:1".into(),
        node_image: "node:1".into(),
        knative_namespace: "knative-serving".into(),
        monitoring_namespace: "monitoring".into(),
        namespace: "infinicache-system".into(),
    }
}

/// Returns the objects that the operator generates for `cache`, except for Knative's.
fn objects(cache: &Cache) -> Vec<Value> {
    let settings = settings();
    let desired = Desired::new(cache, &settings).unwrap();
    let fresh = NewSecrets::generate().unwrap();
    let secrets = [desired.pool_secret(&fresh), desired.binding(Some("a"))];
    let parts = desired.base_parts().into_iter().chain(secrets);
    let parts = parts.chain(desired.client_environments(None, &fresh));
    let parts = parts.chain([desired.preload_secret()]);
    let node = Some(desired.node(NodeClass::Memory, 0)).filter(|it| it.kind != Kind::NODE);
    let parts = parts.chain(desired.fronts(None, None, true)).chain(node);
    parts.map(|part| json!(part.object)).collect()
}

#[test]
fn kubernetes_accepts_all_operator_objects() {
    let mut all = install::documents(&Installation::default());
    all.push(install::definition());
    for cache in caches() {
        all.extend(objects(&cache));
    }
    for version in VERSIONS {
        let (is_valid, said) = validated(&all, version, "operator");
        assert!(is_valid, "{version}: {said}");
    }
}

#[test]
fn knative_accepts_all_operator_nodes() {
    let settings = settings();
    for cache in &caches()[..2] {
        let desired = Desired::new(cache, &settings).unwrap();
        for number in [0, 499] {
            let mut node = json!(desired.node(NodeClass::Memory, number).object);
            // These fields record ownership by the cache, and mean nothing to Knative.
            let metadata = node["metadata"].as_object_mut().unwrap();
            metadata.retain(|field, _| !["ownerReferences", "annotations"].contains(&&**field));
            assert_eq!(knative::violations(&node), [""; 0]);
        }
    }
}

/// Returns the containers of all proxies and fronts.
fn server_containers() -> Vec<Value> {
    let all = caches().map(|it| objects(&it)).concat();
    let containers = all
        .iter()
        .map(|it| &it["spec"]["template"]["spec"]["containers"][0]);
    let servers: Vec<Value> = containers
        .filter(|it| it["image"] == "proxy:1")
        .cloned()
        .collect();
    assert_eq!(servers.len(), 4);
    servers
}

#[test]
fn servers_keep_accepting_while_they_leave_the_service() {
    for container in server_containers() {
        assert!(container["lifecycle"]["preStop"]["sleep"]["seconds"].as_u64() >= Some(5));
    }
}

/// Without it, the cache would refuse the CSI plug-in.
#[test]
fn proxies_and_fronts_know_the_name_of_their_cache() {
    let name = json!({ "name": "INFINICACHE_CACHE_NAME", "value": "acme/media" });
    let has_name = |container: Value| container["env"].as_array().unwrap().contains(&name);
    let named = Vec::from_iter(server_containers().into_iter().map(has_name));
    // The first cache has no HTTP port.
    assert_eq!(named, [false, true, true, true]);
}

#[test]
fn proxy_accepts_the_operators_configuration() {
    let command = infinicache_proxy::replica::ReplicaOptions::augment_args(Command::new("program"));
    let arguments = command.get_arguments();
    let known: Vec<String> = arguments
        .filter_map(|argument| Some(argument.get_env()?.to_str()?.to_owned()))
        .collect();
    for container in server_containers() {
        for variable in container["env"].as_array().unwrap() {
            let name = variable["name"].as_str().unwrap().to_owned();
            let is_logging = name.starts_with("INFINICACHE_LOG");
            let is_used_in_args = container["args"]
                .to_string()
                .contains(&format!("$({name})"));
            let is_known = is_logging || is_used_in_args || known.contains(&name);
            assert!(is_known, "{name}");
        }
        let command = Command::new("program").no_binary_name(true);
        let arguments = container["args"].as_array().unwrap().iter();
        infinicache_proxy::replica::ReplicaOptions::augment_args(command)
            .try_get_matches_from(arguments.map(|it| it.as_str().unwrap()))
            .unwrap_or_else(|error| panic!("{error}"));
    }
}

#[test]
fn operator_meets_the_restricted_profile() {
    let all = install::documents(&Installation::default());
    let operator = all.iter().find(|it| it["kind"] == "Deployment").unwrap();
    crate::rights::assert_restricted(&operator["spec"]["template"]["spec"]);
}

#[test]
fn policies_admit_external_clients_and_activator() {
    let [_, cache, _] = caches();
    let all = objects(&cache);
    let policies: Vec<&Value> = all
        .iter()
        .filter(|it| it["kind"] == Kind::POLICY.kind)
        .collect();
    let [proxy, node] = ["proxy", "node"].map(|it| {
        pod(
            "acme",
            json!({ "infinicache.io/cache": "media", "app.kubernetes.io/component": it }),
        )
    });
    let [client, stranger] = ["192.0.2.7", "198.51.100.7"].map(|it| Endpoint {
        pod: None,
        address: Some(it),
    });
    let activator = pod("knative-serving", json!({ "app": "activator" }));
    for (from, to, number, expected) in [
        (&client, &proxy, 6390, true),
        (&stranger, &proxy, 6390, false),
        (&client, &proxy, 6380, false),
        (&client, &node, 6382, false),
        (&activator, &node, 8112, true),
        // A store, an origin or a cloud's identity service.
        (&proxy, &stranger, 80, true),
    ] {
        let port = Port {
            protocol: "TCP",
            number,
        };
        assert_eq!(
            allows(&policies, from, to, port),
            expected,
            "{from:?} to {number}"
        );
    }
}
