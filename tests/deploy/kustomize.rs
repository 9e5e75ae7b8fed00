//! Renders the overlays with `kubectl kustomize`.

use std::{fs, path::Path, process::Command};

use serde_json::Value;

use crate::{outside, repository};

/// The names of all overlays.
pub(crate) const OVERLAYS: [&str; 2] = ["local", "production"];

/// Parses the documents of a YAML file.
pub(crate) fn documents(path: &Path) -> Vec<Value> {
    let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("{path:?}: {error}"));
    serde_saphyr::from_multiple(&text).unwrap_or_else(|error| panic!("{path:?}: {error}"))
}

/// Renders an overlay and returns its documents.
pub(crate) fn overlay(name: &str) -> Vec<Value> {
    let directory = repository("deploy/overlays").join(name);
    let output = outside::run(Command::new("kubectl").arg("kustomize").arg(directory));
    assert!(output.status.success(), "{}", outside::output_text(&output));
    serde_saphyr::from_multiple(&String::from_utf8(output.stdout).unwrap()).unwrap()
}

/// Returns the documents with this API version and kind.
pub(crate) fn of_kind<'a>(documents: &'a [Value], version: &str, kind: &str) -> Vec<&'a Value> {
    let matches = |document: &&Value| document["apiVersion"] == version && document["kind"] == kind;
    documents.iter().filter(matches).collect()
}

/// Returns the only document with this kind and name.
pub(crate) fn one<'a>(documents: &'a [Value], kind: &str, name: &str) -> &'a Value {
    let matches =
        |document: &&Value| document["kind"] == kind && document["metadata"]["name"] == name;
    let found: Vec<&Value> = documents.iter().filter(matches).collect();
    assert_eq!(found.len(), 1, "{kind} {name}");
    found[0]
}

/// Returns the fields that identify a document.
fn identity(document: &Value) -> [String; 4] {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let metadata = &document["metadata"];
    [
        text(&document["apiVersion"]),
        text(&document["kind"]),
        text(&metadata["namespace"]),
        text(&metadata["name"]),
    ]
}

#[test]
fn overlay_documents_are_unique_and_labeled() {
    for name in OVERLAYS {
        let all = overlay(name);
        let mut identities: Vec<_> = all.iter().map(identity).collect();
        identities.sort();
        identities.dedup();
        assert_eq!(identities.len(), all.len());
        let namespaces = |document: &Value| match document["kind"].as_str() {
            Some("Namespace") => document["metadata"]["name"] == "infinicache",
            _ => document["metadata"]["namespace"] == "infinicache",
        };
        assert!(all.iter().all(namespaces));
        assert!(all.iter().all(
            |document| document["metadata"]["labels"]["app.kubernetes.io/part-of"] == "infinicache"
        ));
    }
}

/// Returns the paths in `value` that mention `namespace`, such as `/metadata/namespace`.
fn places_of(namespace: &str, value: &Value, path: &str) -> Vec<String> {
    match value {
        Value::Object(fields) => fields
            .iter()
            .flat_map(|(key, value)| places_of(namespace, value, &format!("{path}/{key}")))
            .collect(),
        Value::Array(items) => items
            .iter()
            .flat_map(|item| places_of(namespace, item, path))
            .collect(),
        Value::String(text) => {
            let is_key = path.ends_with("/namespace") || path.ends_with("metadata.name");
            let is_named = is_key && text == namespace;
            // The namespace may also be part of a Service's DNS name.
            let is_in_name = text.contains(&format!(".{namespace}.svc"));
            let is_mentioned = is_named || is_in_name;
            is_mentioned.then(|| path.to_owned()).into_iter().collect()
        }
        _ => Vec::new(),
    }
}

#[test]
fn namespace_appears_only_where_kustomize_sets_it() {
    for name in OVERLAYS {
        for document in overlay(name) {
            let mut places = places_of("infinicache", &document, "");
            places.retain(|place| place != "/metadata/namespace" && place != "/subjects/namespace");
            assert_eq!(places, Vec::<String>::new(), "{:?}", identity(&document));
        }
    }
}
