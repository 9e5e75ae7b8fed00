//! Tests that Compose and the components `s3` and `mirrors` serve the S3 and mirror ports.

use std::{fs, process::Command};

use clap::{Args, FromArgMatches};
use infinicache_proxy::gateway::GatewayOptions;
use serde_json::{Value, json};

use crate::{
    components::{connects, host, proxy, with_components},
    kustomize::{one, overlay},
    outside,
    policy::{Endpoint, Labels},
    refusals::{VERSIONS, validated},
    repository,
    scratch::Scratch,
};

/// Returns the name and the default number of each port.
fn ports() -> [(&'static str, u64); 2] {
    let flags = GatewayOptions::augment_args(clap::Command::new("proxy"));
    let flags = flags.mut_args(|flag| flag.env(None));
    let options = GatewayOptions::from_arg_matches(&flags.get_matches_from(["proxy"])).unwrap();
    [
        ("s3", options.s3.s3_port.into()),
        ("mirror", options.mirror.mirror_port.into()),
    ]
}

fn pod_in_namespace_with(label: &str) -> Endpoint {
    let namespace = Labels::from([
        ("kubernetes.io/metadata.name".into(), "shop".into()),
        (label.into(), "true".into()),
    ]);
    Endpoint {
        pod: Some((namespace, Labels::new())),
        address: None,
    }
}

#[test]
fn components_open_their_ports_to_client_namespaces_only() {
    let all = with_components(&["s3", "mirrors", "load-balancer"]);
    let service = one(&all, "Service", "infinicache");
    let deployment = one(&all, "Deployment", "infinicache");
    let container = &deployment["spec"]["template"]["spec"]["containers"][0];
    let has = |ports: &Value, port| ports.as_array().unwrap().contains(&port);
    let client = pod_in_namespace_with("infinicache.io/clients");
    let proxy = proxy(&all);
    for (name, port) in ports().into_iter().chain([("redis", 6379)]) {
        let of_service = json!({ "name": name, "port": port, "targetPort": name });
        assert!(has(&service["spec"]["ports"], of_service), "{service}");
        let of_pod = json!({ "name": name, "containerPort": port });
        assert!(has(&container["ports"], of_pod), "{container}");
        assert!(connects(&all, &client, &proxy, port));
    }
    for (_, port) in ports() {
        assert!(!connects(&overlay("production"), &client, &proxy, port));
        for stranger in [pod_in_namespace_with("other"), host("192.0.2.7")] {
            assert!(!connects(&all, &stranger, &proxy, port));
        }
    }
    let policy = |name| one(&all, "NetworkPolicy", name);
    let policies = ["infinicache-proxy-s3", "infinicache-proxy-mirrors"].map(policy);
    let changed = [service, deployment, policies[0], policies[1]].map(Value::clone);
    for version in VERSIONS {
        let (is_valid, said) = validated(&changed, version, "http-ports");
        assert!(is_valid, "{version}: {said}");
    }
}

#[test]
fn proxy_does_not_start_if_the_secret_has_no_s3_keys() {
    let all = with_components(&["s3", "mirrors"]);
    let secret = Scratch::new("no-s3-keys");
    fs::write(
        secret.0.join("pool-secret"),
        "a secret that is only for tests",
    )
    .unwrap();
    let variables = one(&all, "ConfigMap", "infinicache")["data"].as_object();
    let variables = variables.unwrap().iter().map(|(name, value)| {
        let value = value.as_str().unwrap();
        let value = value.replace("/etc/infinicache/secret", secret.0.to_str().unwrap());
        (name, value.replace("[::]", "127.0.0.1"))
    });
    let mut proxy = Command::new("timeout");
    proxy.arg("60").arg(outside::infinicache()).arg("proxy");
    proxy.args(["--listen=127.0.0.1:0", "--admin-listen=127.0.0.1:0"]);
    proxy.args([
        "--node-listen=127.0.0.1:0",
        "--s3-port=0",
        "--mirror-port=0",
    ]);
    proxy.args(["--parity=0", "--data=1", "--nodes=a=http://127.0.0.1:1"]);
    let output = outside::run(proxy.envs(variables));
    let said = outside::output_text(&output);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("/s3-keys"), "{said}");
}

#[test]
fn compose_publishes_both_ports_on_the_loopback_address() {
    let mut compose = Command::new("docker-compose");
    compose
        .args(["--env-file", "/dev/null", "config", "--format", "json"])
        .current_dir(repository(""))
        .env("INFINICACHE_BUCKETS", "scratch")
        .env("INFINICACHE_MIRRORS", "huggingface");
    let output = outside::run(&mut compose);
    assert!(output.status.success(), "{}", outside::output_text(&output));
    let file: Value = serde_json::from_slice(&output.stdout).unwrap();
    let cache = &file["services"]["cache"];
    let expected =
        json!({ "INFINICACHE_BUCKETS": "scratch", "INFINICACHE_MIRRORS": "huggingface" });
    assert_eq!(cache["environment"], expected);
    let published = cache["ports"].as_array().unwrap();
    assert!(published.iter().all(|it| it["host_ip"] == "127.0.0.1"));
    for (name, port) in ports() {
        let number = port.to_string();
        let is_it = |it: &Value| it["target"] == port && it["published"] == number;
        assert!(published.iter().any(is_it), "{name}");
    }
}
