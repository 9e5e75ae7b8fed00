//! Generates the Helm chart, in which configurable values are template expressions.
//!
//! Helm never upgrades a chart's `crds/`, so the CRD is a template too. It is kept on uninstall,
//! because deleting it would delete all caches. Everything that those caches need in order to
//! serve, especially the doormen, is also kept.

use infinicache_manifests::hosts;
use serde_json::{Value, json};

use super::{Installation, definition, documents, needed_by_caches};
use crate::settings::{KNATIVE_NAMESPACE, MONITORING_NAMESPACE};

/// Returns the expression that inserts a chart value as a string.
fn text(name: &str) -> Value {
    json!(format!("{{{{ .Values.{name} }}}}"))
}

/// Like [`text`], for a value that older releases lack, as `helm upgrade --reuse-values` then does.
fn text_or(name: &str, default: &str) -> Value {
    text(&format!("{name} | default `{default}`"))
}

/// Returns the expression that inserts a chart value of any type as JSON.
fn json_value(name: &str) -> Value {
    json!(format!("{TO_JSON}{name} }}}}"))
}

const TO_JSON: &str = "{{ toJson .Values.";

/// A placeholder for the expression that joins the user's tolerations and ours.
const TOLERATIONS: &str = "TOLERATIONS";

/// Makes `helm uninstall` leave `document` in the cluster.
fn keep(document: &mut Value) {
    document["metadata"]["annotations"] = json!({ "helm.sh/resource-policy": "keep" });
}

/// Returns the contents of `templates/crd.yaml`.
///
/// # Errors
///
/// Fails if YAML serialization fails.
pub fn crd() -> anyhow::Result<String> {
    let mut definition = definition();
    keep(&mut definition);
    template(&[definition])
}

/// Returns the contents of `templates/operator.yaml`.
///
/// # Errors
///
/// Fails if YAML serialization fails.
pub fn operator() -> anyhow::Result<String> {
    let installation = Installation {
        namespace: "{{ .Release.Namespace }}".into(),
        image: text("image"),
        cache_images: ["proxyImage", "nodeImage"].map(text),
        peer_namespaces: [
            text_or("knativeNamespace", KNATIVE_NAMESPACE),
            text_or("monitoringNamespace", MONITORING_NAMESPACE),
        ],
        resources: json_value("resources"),
        pod: json!({
            "imagePullSecrets": json_value("imagePullSecrets"),
            "nodeSelector": json_value("nodeSelector"),
            "tolerations": TOLERATIONS,
            "affinity": json_value("affinity"),
        }),
    };
    let (mut documents, needed) = (documents(&installation), needed_by_caches(&installation));
    let kept = documents.iter_mut().filter(|it| needed.contains(it));
    kept.for_each(keep);
    // The user's come first: for each taint, Kubernetes uses the first toleration that matches.
    let ours = hosts::tolerations();
    let both = format!(
        "{{{{ concat (default list .Values.tolerations) (fromJsonArray `{ours}`) | toJson }}}}"
    );
    Ok(template(&documents)?.replace(TOLERATIONS, &both))
}

/// Returns the default values, for `values.yaml`.
pub fn values() -> Value {
    let Installation {
        image,
        cache_images: [proxy, node],
        peer_namespaces: [knative, monitoring],
        resources,
        ..
    } = Installation::default();
    json!({
        "image": image,
        "proxyImage": proxy,
        "nodeImage": node,
        "knativeNamespace": knative,
        "monitoringNamespace": monitoring,
        "resources": resources,
        "imagePullSecrets": [],
        "nodeSelector": {},
        "tolerations": [],
        "affinity": {},
        // For the handwritten `templates/volumes.yaml`, which has the defaults of the empty ones.
        "volumes": {
            "enabled": false,
            "image": "",
            "kubeletDir": "/var/lib/kubelet",
            "storeDir": "",
            "medium": "Disk",
            "sizeLimit": "",
            "keepFreePercent": "",
            "allowedCaches": [],
            "apiServerRanges": [],
            "nodeSelector": {},
            "affinity": {},
            "startupTaint": "",
        },
    })
}

fn template(documents: &[Value]) -> anyhow::Result<String> {
    let text = yaml(documents)?;
    // String expressions keep their quotes. JSON is valid YAML, so those expressions lose them.
    let line = |line: &str| match line.split_once(TO_JSON) {
        None => format!("{line}\n"),
        Some((before, after)) => {
            let before = before.trim_end_matches(['"', '\'']);
            let after = after.trim_end_matches(['"', '\'']);
            format!("{before}{TO_JSON}{after}\n")
        }
    };
    Ok(text.lines().map(line).collect())
}

/// Serializes `documents` as a multi-document YAML stream.
///
/// # Errors
///
/// Fails if YAML serialization fails.
pub fn yaml(documents: &[Value]) -> anyhow::Result<String> {
    let mut text = String::new();
    for document in documents {
        text += "---\n";
        text += &serde_saphyr::to_string(document)?;
    }
    Ok(text)
}
