//! Checks that valid manifests are accepted, and invalid ones are rejected for the right reason.
//!
//! `kubernetes-validate` from PyPI validates Kubernetes documents in strict mode, which rejects
//! unknown fields.

use std::{fs, path::Path, process::Command};

use serde_json::{Value, json};

use crate::{
    knative,
    kustomize::{OVERLAYS, documents, of_kind, one, overlay},
    outside, repository,
};

/// The oldest and the newest supported Kubernetes version.
pub(crate) const VERSIONS: [&str; 2] = ["1.32", "1.35"];

/// Inserts `value` at a JSON pointer whose last segment need not exist.
fn put(document: &mut Value, pointer: &str, value: Value) {
    let (parent, name) = pointer.rsplit_once('/').unwrap();
    let parent = document
        .pointer_mut(parent)
        .unwrap_or_else(|| panic!("nothing at {parent}"));
    match parent {
        Value::Array(items) => {
            assert_eq!(name, "-", "{pointer}");
            items.push(value);
        }
        parent => {
            let name = name.replace("~1", "/");
            parent.as_object_mut().unwrap().insert(name, value);
        }
    }
}

/// A description of an invalid field, its JSON pointer, its value, and the expected error.
type Bad = (&'static str, &'static str, Value, &'static str);

#[test]
fn knative_rejects_each_invalid_node() {
    const CONTAINER: &str = "/spec/template/spec/containers/0";
    let bad: [Bad; 18] = [
        (
            "a second port",
            "/C/ports/-",
            json!({ "containerPort": 6382 }),
            "ports: 2 items",
        ),
        (
            "a port of the sidecar",
            "/C/ports",
            json!([{ "containerPort": 9090 }]),
            "9090 is reserved",
        ),
        (
            "a custom grace period",
            "/S/terminationGracePeriodSeconds",
            json!(600),
            "terminationGracePeriodSeconds: not allowed",
        ),
        (
            "a reference to a pod field",
            "/C/env/-",
            json!({ "name": "POD", "valueFrom": { "fieldRef": { "fieldPath": "status.podIP" } } }),
            "fieldRef: not allowed",
        ),
        (
            "a timeout too long",
            "/S/timeoutSeconds",
            json!(601),
            "timeoutSeconds: 601, 1 to 600 expected",
        ),
        (
            "an annotation on the Service",
            "/metadata/annotations",
            json!({ "autoscaling.knative.dev/window": "60s" }),
            ".metadata.annotations: not allowed",
        ),
        (
            "a misspelt field",
            "/C/readynessProbe",
            json!({ "httpGet": { "path": "/readyz" } }),
            "readynessProbe: not allowed",
        ),
        (
            "a misspelt annotation",
            "/A/autoscaling.knative.dev~1maxScale",
            json!("1"),
            "maxScale: not allowed",
        ),
        (
            "a variable that Knative sets",
            "/C/env/-",
            json!({ "name": "PORT", "value": "1" }),
            "a variable that Knative does not set expected",
        ),
        (
            "a window too short",
            "/A/autoscaling.knative.dev~1window",
            json!("5s"),
            "6s to 1h expected",
        ),
        (
            "a retention too long",
            "/A/autoscaling.knative.dev~1scale-to-zero-pod-retention-period",
            json!("61m"),
            "0s to 1h expected",
        ),
        (
            "an annotation that is not a string",
            "/A/autoscaling.knative.dev~1max-scale",
            json!(1),
            "max-scale: 1, 1 expected",
        ),
        (
            "min-scale above max-scale",
            "/A/autoscaling.knative.dev~1min-scale",
            json!("2"),
            "min-scale: more than max-scale",
        ),
        (
            "a node selector",
            "/S/nodeSelector",
            json!({ "disk": "fast" }),
            "nodeSelector: not allowed",
        ),
        (
            "privileges",
            "/C/securityContext/allowPrivilegeEscalation",
            json!(true),
            "true, false expected",
        ),
        (
            "a hook",
            "/C/lifecycle",
            json!({}),
            "lifecycle: not allowed",
        ),
        (
            "a writable secret",
            "/C/volumeMounts/0/readOnly",
            json!(false),
            "false, true expected",
        ),
        (
            "a host path",
            "/S/volumes/0/hostPath",
            json!({ "path": "/" }),
            "hostPath: not allowed",
        ),
    ];
    let all = overlay("production");
    let good = of_kind(&all, "serving.knative.dev/v1", "Service")[0];
    for (what, place, value, said) in bad {
        let place = place
            .replace("/C/", &format!("{CONTAINER}/"))
            .replace("/S/", "/spec/template/spec/")
            .replace("/A/", "/spec/template/metadata/annotations/");
        let mut node = good.clone();
        put(&mut node, &place, value);
        let complaints = knative::violations(&node);
        assert_eq!(complaints.len(), 1, "{what}: {complaints:?}");
        assert!(complaints[0].contains(said), "{what}: {complaints:?}");
    }
}

/// Runs `kubernetes-validate` on `documents`. Returns whether they are valid, and its output.
pub(crate) fn validated(documents: &[Value], version: &str, name: &str) -> (bool, String) {
    let file =
        Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{}-{name}.yaml", std::process::id()));
    let text: Vec<String> = documents.iter().map(Value::to_string).collect();
    fs::write(&file, text.join("\n---\n")).unwrap();
    let mut command = Command::new("kubernetes-validate");
    let output = outside::run(command.args(["--strict", "-k", version]).arg(&file));
    fs::remove_file(&file).unwrap();
    (output.status.success(), outside::output_text(&output))
}

/// Returns the documents that are not Knative Services.
fn without_knative(overlay: &[Value]) -> Vec<Value> {
    let is_native = |document: &&Value| document["apiVersion"] != "serving.knative.dev/v1";
    overlay.iter().filter(is_native).cloned().collect()
}

#[test]
fn kubernetes_accepts_all_overlay_documents() {
    let doctor = documents(&repository("deploy/doctor.yaml"));
    for name in OVERLAYS {
        let documents = [without_knative(&overlay(name)), doctor.clone()].concat();
        assert!(documents.len() >= 11);
        for version in VERSIONS {
            let (is_valid, said) = validated(&documents, version, name);
            assert!(is_valid, "{name} on {version}: {said}");
        }
    }
}

#[test]
fn kubernetes_rejects_each_invalid_document() {
    const CONTAINER: &str = "/spec/template/spec/containers/0";
    let container = |field: &str| format!("{CONTAINER}/{field}");
    let bad = [
        (
            "Deployment",
            "infinicache",
            "/spec/replica".to_owned(),
            json!(1),
        ),
        (
            "Deployment",
            "infinicache",
            "/spec/replicas".to_owned(),
            json!("one"),
        ),
        (
            "Deployment",
            "infinicache",
            container("readynessProbe"),
            json!({}),
        ),
        (
            "Deployment",
            "infinicache",
            container("args"),
            json!("--discover"),
        ),
        (
            "ConfigMap",
            "infinicache",
            "/data/INFINICACHE_DATA".to_owned(),
            json!(10),
        ),
        (
            "NetworkPolicy",
            "infinicache-node",
            "/spec/policyType".to_owned(),
            json!(["Ingress"]),
        ),
        (
            "NetworkPolicy",
            "infinicache-node",
            "/spec/ingress/0/port".to_owned(),
            json!([]),
        ),
        (
            "PodDisruptionBudget",
            "infinicache-nodes",
            "/spec/maxUnavailble".to_owned(),
            json!(1),
        ),
        (
            "Role",
            "infinicache-proxy",
            "/rules/0/verb".to_owned(),
            json!(["get"]),
        ),
    ];
    let all = overlay("production");
    for (kind, name, place, value) in bad {
        let mut document = one(&all, kind, name).clone();
        put(&mut document, &place, value);
        for version in VERSIONS {
            let (is_valid, said) = validated(&[document.clone()], version, "bad");
            assert!(!is_valid, "{kind} with {place} on {version}: {said}");
        }
    }
}
