//! Checks that the checked-in nodes match `infinicache manifests` and that Knative accepts them.

use std::{fs, process::Command};

use serde_json::Value;

use crate::{
    knative,
    kustomize::{OVERLAYS, documents, of_kind, overlay},
    outside, repository,
};

/// Returns the output of `infinicache manifests`.
fn written(arguments: &[&str]) -> String {
    let mut command = Command::new(outside::infinicache());
    let output = outside::run(command.arg("manifests").args(arguments));
    assert!(output.status.success(), "{}", outside::output_text(&output));
    String::from_utf8(output.stdout).unwrap()
}

fn parsed(text: &str) -> Vec<Value> {
    serde_saphyr::from_multiple(text).unwrap()
}

#[test]
fn checked_in_nodes_are_up_to_date() {
    let checked_in = fs::read_to_string(repository("deploy/knative/nodes.yaml")).unwrap();
    let again = "cargo run -- manifests > deploy/knative/nodes.yaml";
    assert!(checked_in == written(&[]), "regenerate them: {again}");
    assert_eq!(
        documents(&repository("deploy/knative/nodes.yaml")).len(),
        14
    );
}

#[test]
fn knative_accepts_all_overlay_nodes() {
    for name in OVERLAYS {
        for node in of_kind(&overlay(name), "serving.knative.dev/v1", "Service") {
            assert_eq!(knative::violations(node), [""; 0], "{name}");
        }
    }
}

#[test]
fn knative_accepts_nodes_with_extreme_options() {
    for arguments in [
        "--nodes 1 --memory 64MiB --survive-outage 0 --idle-window 6s",
        "--nodes 500 --memory 5GiB --survive-outage 1h --idle-window 1h",
        "--pull-secret registry --asleep --namespace other --pool other --cpu 2",
    ] {
        let arguments: Vec<&str> = arguments.split(' ').collect();
        for node in parsed(&written(&arguments)) {
            assert_eq!(knative::violations(&node), [""; 0], "{arguments:?}");
        }
    }
}

#[test]
fn only_spread_hosts_needs_a_feature_flag() {
    let nodes = parsed(&written(&["--spread-hosts", "--nodes", "1"]));
    let complaints = knative::violations(&nodes[0]);
    assert_eq!(
        complaints,
        [".spec.template.spec.topologySpreadConstraints: not allowed"]
    );
}

#[test]
fn invalid_option_fails_without_output() {
    let mut command = Command::new(outside::infinicache());
    let output = outside::run(command.args(["manifests", "--survive-outage", "2h"]));
    assert!(!output.status.success());
    assert!(output.stdout.is_empty());
    assert!(outside::output_text(&output).contains("at most 3600s"));
}
