//! Generates the CustomResourceDefinition.

use kube::CustomResourceExt;
use serde_json::{Value, json};

use super::{Cache, schema::rules};

/// Returns the CustomResourceDefinition of `Cache`.
pub fn definition() -> Value {
    let mut definition = serde_json::to_value(Cache::crd()).expect("a CRD serializes to JSON");
    let schema = &mut definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
    tidy(schema);
    // CEL rules can only refer to fields that the schema declares.
    for (name, kind) in [
        ("apiVersion", "string"),
        ("kind", "string"),
        ("metadata", "object"),
    ] {
        schema["properties"][name] = json!({ "type": kind });
    }
    schema["x-kubernetes-validations"] = rules(&[
        (
            "self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$') && self.metadata.name.size() <= 40",
            "metadata.name: must be a DNS label of at most 40 characters that starts with a letter, because it names Services",
        ),
        (
            "!self.metadata.name.matches('-(node-[0-9]+|peers|proxy|pool)$')",
            "metadata.name: must not end in a reserved suffix (-node-N, -peers, -proxy, -pool)",
        ),
        (
            "!has(oldSelf.status) || !has(oldSelf.status.nodes) || oldSelf.status.nodes.defined == 0 \
             || (has(self.spec.nodes.runtime) && self.spec.nodes.runtime == 'Pods') \
             == (has(oldSelf.spec.nodes.runtime) && oldSelf.spec.nodes.runtime == 'Pods')",
            "nodes.runtime: cannot be changed once nodes exist, because their data would be lost: create another cache",
        ),
    ]);
    definition
}

/// Removes schema keywords that are redundant, or that the API server may reject.
fn tidy(schema: &mut Value) {
    match schema {
        Value::Object(fields) => {
            // Rules and defaulting would treat a null field as present.
            if fields.get("nullable") == Some(&json!(true)) {
                fields.remove("nullable");
            }
            // Kubernetes expresses this with `x-kubernetes-preserve-unknown-fields`.
            if fields.get("additionalProperties") == Some(&json!(true)) {
                fields.remove("additionalProperties");
            }
            // A quantity is a string or an integer (`cpu: 1`), so it must not declare a type.
            if fields.get("x-kubernetes-int-or-string") == Some(&json!(true)) {
                fields.remove("type");
            }
            fields.values_mut().for_each(tidy);
        }
        Value::Array(items) => items.iter_mut().for_each(tidy),
        _ => {}
    }
}
