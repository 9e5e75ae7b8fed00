//! The same for Helm: some texts are what Helm fills in.
//!
//! Helm never upgrades what is in a chart's `crds/`, so the definition is a template too, and stays
//! when the chart goes: with it, all caches would go. So does what those caches need in order to
//! serve, above all the doormen.

use infinicache_manifests::hosts;
use serde_json::{Value, json};

use super::{Installation, definition, documents, needed_by_caches};

/// A value of the chart, as a text.
fn text(name: &str) -> Value {
    json!(format!("{{{{ .Values.{name} }}}}"))
}

/// A value of the chart, whatever it is.
fn whole(name: &str) -> Value {
    json!(format!("{WHOLE}{name} }}}}"))
}

const WHOLE: &str = "{{ toJson .Values.";

/// A placeholder for the expression that joins the user's tolerations and ours.
const TOLERATIONS: &str = "TOLERATIONS";

/// Makes `helm uninstall` leave `document` in the cluster.
fn keep(document: &mut Value) {
    document["metadata"]["annotations"] = json!({ "helm.sh/resource-policy": "keep" });
}

/// `templates/crd.yaml`.
///
/// # Errors
///
/// If it cannot be written as YAML.
pub fn crd() -> anyhow::Result<String> {
    let mut definition = definition();
    keep(&mut definition);
    template(&[definition])
}

/// `templates/operator.yaml`.
///
/// # Errors
///
/// If it cannot be written as YAML.
pub fn operator() -> anyhow::Result<String> {
    let place = Installation {
        namespace: "{{ .Release.Namespace }}".into(),
        image: text("image"),
        cache_images: ["proxyImage", "nodeImage"].map(text),
        resources: whole("resources"),
        pod: json!({
            "imagePullSecrets": whole("imagePullSecrets"),
            "nodeSelector": whole("nodeSelector"),
            "tolerations": TOLERATIONS,
            "affinity": whole("affinity"),
        }),
    };
    let (mut documents, needed) = (documents(&place), needed_by_caches(&place));
    let kept = documents.iter_mut().filter(|it| needed.contains(it));
    kept.for_each(keep);
    // The user's come first: for each taint, Kubernetes uses the first toleration that matches.
    let ours = hosts::tolerations();
    let both = format!(
        "{{{{ concat (default list .Values.tolerations) (fromJsonArray `{ours}`) | toJson }}}}"
    );
    Ok(template(&documents)?.replace(TOLERATIONS, &both))
}

/// `values.yaml`: what holds unless the user overrides it.
pub fn values() -> Value {
    let Installation {
        image,
        cache_images: [proxy, node],
        resources,
        ..
    } = Installation::default();
    json!({
        "image": image,
        "proxyImage": proxy,
        "nodeImage": node,
        "resources": resources,
        "imagePullSecrets": [],
        "nodeSelector": {},
        "tolerations": [],
        "affinity": {},
    })
}

fn template(documents: &[Value]) -> anyhow::Result<String> {
    let text = yaml(documents)?;
    // A text of Helm's stays in its quotes; anything else is JSON, which is YAML as it is.
    let line = |line: &str| match line.split_once(WHOLE) {
        None => format!("{line}\n"),
        Some((before, after)) => {
            let before = before.trim_end_matches(['"', '\'']);
            let after = after.trim_end_matches(['"', '\'']);
            format!("{before}{WHOLE}{after}\n")
        }
    };
    Ok(text.lines().map(line).collect())
}

/// Documents, one after another.
///
/// # Errors
///
/// If one cannot be written.
pub fn yaml(documents: &[Value]) -> anyhow::Result<String> {
    let mut text = String::new();
    for document in documents {
        text += "---\n";
        text += &serde_saphyr::to_string(document)?;
    }
    Ok(text)
}
