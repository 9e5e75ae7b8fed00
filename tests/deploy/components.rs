//! Tests the optional components of `deploy/components` on top of the production overlay.

use std::{fs, process::Command};

use infinicache_manifests::hosts;
use serde_json::{Value, json};

use crate::{
    kustomize::{of_kind, one, overlay},
    outside,
    policy::{Endpoint, Labels, Port, allows},
    refusals::{VERSIONS, validated},
    repository,
    scratch::Scratch,
};

/// Renders the production overlay with these components.
pub(crate) fn with_components(names: &[&str]) -> Vec<Value> {
    let scratch = Scratch::new(&names.join("-"));
    // kustomize accepts only relative paths.
    let depth = scratch.0.canonicalize().unwrap().components().count();
    let deploy = repository("deploy").canonicalize().unwrap();
    let deploy = format!("{}{}", vec![".."; depth].join("/"), deploy.display());
    let components = names.iter().map(|it| format!("{deploy}/components/{it}"));
    let kustomization = json!({
        "resources": [format!("{deploy}/overlays/production")],
        "components": components.collect::<Vec<_>>(),
    });
    fs::write(
        scratch.0.join("kustomization.yaml"),
        kustomization.to_string(),
    )
    .unwrap();
    let output = outside::run(Command::new("kubectl").arg("kustomize").arg(&scratch.0));
    assert!(output.status.success(), "{}", outside::output_text(&output));
    serde_saphyr::from_multiple(&String::from_utf8(output.stdout).unwrap()).unwrap()
}

pub(crate) fn proxy(all: &[Value]) -> Endpoint {
    let labels = &one(all, "Deployment", "infinicache")["spec"]["template"]["metadata"]["labels"];
    let namespace = Labels::from([("kubernetes.io/metadata.name".into(), "infinicache".into())]);
    Endpoint {
        pod: Some((namespace, serde_json::from_value(labels.clone()).unwrap())),
        address: None,
    }
}

pub(crate) fn host(address: &'static str) -> Endpoint {
    Endpoint {
        pod: None,
        address: Some(address),
    }
}

pub(crate) fn connects(all: &[Value], from: &Endpoint, to: &Endpoint, number: u64) -> bool {
    let policies = of_kind(all, "networking.k8s.io/v1", "NetworkPolicy");
    let protocol = "TCP";
    allows(&policies, from, to, Port { protocol, number })
}

#[test]
fn store_component_opens_http_and_minio_ports() {
    let (without, with) = (overlay("production"), with_components(&["store"]));
    let (proxy, store) = (proxy(&with), host("192.0.2.1"));
    for port in [80, 9000] {
        assert!(!connects(&without, &proxy, &store, port));
        assert!(connects(&with, &proxy, &store, port));
    }
}

#[test]
fn load_balancer_exposes_only_the_client_port() {
    let all = with_components(&["load-balancer"]);
    let proxy = proxy(&all);
    assert!(connects(&all, &host("192.0.2.7"), &proxy, 6379));
    assert!(!connects(&all, &host("192.0.2.7"), &proxy, 6380));
    assert!(!connects(&all, &host("198.51.100.7"), &proxy, 6379));
    let service = [one(&all, "Service", "infinicache-external").clone()];
    for version in VERSIONS {
        let (is_valid, said) = validated(&service, version, "load-balancer");
        assert!(is_valid, "{version}: {said}");
    }
}

#[test]
fn tolerations_component_patches_every_node() {
    let all = with_components(&["node-tolerations"]);
    let nodes = of_kind(&all, "serving.knative.dev/v1", "Service");
    assert!(!nodes.is_empty());
    for node in nodes {
        assert_eq!(
            node["spec"]["template"]["spec"]["tolerations"],
            hosts::tolerations()
        );
    }
}
