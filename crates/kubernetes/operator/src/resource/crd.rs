//! The definition of the resource, as a cluster is given it.

use kube::CustomResourceExt;
use serde_json::{Value, json};

use super::{Cache, schema::rules};

/// The CustomResourceDefinition.
pub fn definition() -> Value {
    let mut definition = serde_json::to_value(Cache::crd()).expect("it is JSON");
    let schema = &mut definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
    tidy(schema);
    // What rules are about has to be in the schema.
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
            "metadata.name: a letter, then a-z, 0-9 and dashes, at most 40, for Services bear it",
        ),
        (
            "!self.metadata.name.matches('-(node-[0-9]+|peers|proxy|pool)$')",
            "metadata.name: must not end as the names of a cache's parts do (-node-N, -peers, -proxy, -pool)",
        ),
    ]);
    definition
}

/// Takes out what says nothing here, and what an API server may refuse.
fn tidy(schema: &mut Value) {
    match schema {
        Value::Object(fields) => {
            // To rules and defaults, a field that is null would be one that is there.
            if fields.get("nullable") == Some(&json!(true)) {
                fields.remove("nullable");
            }
            // It says the same as that unknown fields are kept, which is how Kubernetes says it.
            if fields.get("additionalProperties") == Some(&json!(true)) {
                fields.remove("additionalProperties");
            }
            // A quantity is of two types, `cpu: 1` is one: then none may be named.
            if fields.get("x-kubernetes-int-or-string") == Some(&json!(true)) {
                fields.remove("type");
            }
            fields.values_mut().for_each(tidy);
        }
        Value::Array(items) => items.iter_mut().for_each(tidy),
        _ => {}
    }
}
