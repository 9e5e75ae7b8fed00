//! The same for Helm: some texts are what Helm fills in.
//!
//! Helm never upgrades what is in a chart's `crds/`, so the definition is a template too, and stays
//! when the chart goes: with it, all caches would go.

use serde_json::{Value, json};

use super::{Installation, definition, documents};

/// A value of the chart, as a text.
fn text(name: &str) -> Value {
    json!(format!("{{{{ .Values.{name} }}}}"))
}

/// A value of the chart, whatever it is.
fn whole(name: &str) -> Value {
    json!(format!("{WHOLE}{name} }}}}"))
}

const WHOLE: &str = "{{ toJson .Values.";

/// `templates/crd.yaml`.
///
/// # Errors
///
/// If it cannot be written as YAML.
pub fn crd() -> anyhow::Result<String> {
    let mut definition = definition();
    definition["metadata"]["annotations"] = json!({ "helm.sh/resource-policy": "keep" });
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
            "tolerations": whole("tolerations"),
            "affinity": whole("affinity"),
        }),
    };
    template(&documents(&place))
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
