//! The overlays, as `kubectl kustomize` renders them.

use std::{fs, path::Path, process::Command};

use serde_json::Value;

use crate::{outside, repository};

/// The overlays that there are.
pub(crate) const OVERLAYS: [&str; 2] = ["local", "production"];

/// The documents of a file of ours.
pub(crate) fn documents(path: &Path) -> Vec<Value> {
    let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("{path:?}: {error}"));
    serde_saphyr::from_multiple(&text).unwrap_or_else(|error| panic!("{path:?}: {error}"))
}

/// All documents of an overlay.
pub(crate) fn overlay(name: &str) -> Vec<Value> {
    let directory = repository("deploy/overlays").join(name);
    let output = outside::run(Command::new("kubectl").arg("kustomize").arg(directory));
    assert!(output.status.success(), "{}", outside::said(&output));
    serde_saphyr::from_multiple(&String::from_utf8(output.stdout).unwrap()).unwrap()
}

/// Those of one kind.
pub(crate) fn of_kind<'a>(documents: &'a [Value], version: &str, kind: &str) -> Vec<&'a Value> {
    let is_it = |document: &&Value| document["apiVersion"] == version && document["kind"] == kind;
    documents.iter().filter(is_it).collect()
}

/// The one document of a kind with a name.
pub(crate) fn one<'a>(documents: &'a [Value], kind: &str, name: &str) -> &'a Value {
    let is_it =
        |document: &&Value| document["kind"] == kind && document["metadata"]["name"] == name;
    let found: Vec<&Value> = documents.iter().filter(is_it).collect();
    assert_eq!(found.len(), 1, "{kind} {name}");
    found[0]
}

/// What tells a document from all others.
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
fn no_two_documents_of_an_overlay_are_the_same_thing() {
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

/// The places of a document at which a namespace is named: `/metadata/namespace` and the like.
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
            // As part of the name of a Service.
            let is_in_name = text.contains(&format!(".{namespace}.svc"));
            let is_it = is_named || is_in_name;
            is_it.then(|| path.to_owned()).into_iter().collect()
        }
        _ => Vec::new(),
    }
}

#[test]
fn the_namespace_is_named_only_where_kustomize_can_put_another() {
    for name in OVERLAYS {
        for document in overlay(name) {
            let mut places = places_of("infinicache", &document, "");
            places.retain(|place| place != "/metadata/namespace" && place != "/subjects/namespace");
            assert_eq!(places, Vec::<String>::new(), "{:?}", identity(&document));
        }
    }
}
