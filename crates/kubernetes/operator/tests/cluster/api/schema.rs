//! Prunes, defaults and validates a `Cache` against its schema, like a real API server.
//!
//! `kube-cel` evaluates the CEL rules. This module checks types and bounds.

use std::{collections::BTreeSet, sync::LazyLock};

use infinicache_operator::resource::{CacheSpec, crd};
use kube_cel::{CompiledSchema, Validator, apply_defaults, compile_schema};
use parking_lot::Mutex;
use serde_json::{Value, json};

/// The schema of a `Cache`.
static SCHEMA: LazyLock<Value> =
    LazyLock::new(|| crd::definition()["spec"]["versions"][0]["schema"]["openAPIV3Schema"].take());

/// Its rules, whose compilation would dominate the time of a test.
static RULES: LazyLock<CompiledSchema> = LazyLock::new(|| compile_schema(&SCHEMA));

/// The names and specs that have passed validation.
static VALID: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Returns the cache as it would be stored, or the API server's error message.
pub(crate) fn admit(mut document: Value) -> Result<Value, String> {
    prune(&SCHEMA, &mut document);
    let document = apply_defaults(&SCHEMA, &document);
    let mut wrong = Vec::new();
    check(&SCHEMA, &document, "", &mut wrong);
    // None of the rules depends on the status.
    let checked = json!([document["metadata"]["name"], document["spec"]]).to_string();
    let is_known = VALID.lock().contains(&checked);
    if !is_known && let Err(errors) = Validator::new().validate_compiled(&RULES, &document, None) {
        let messages = errors.iter().map(|error| {
            let path = &error.field_path;
            let kind = schema_at(path)["type"].as_str().unwrap_or_default();
            let path = if path.is_empty() { "<nil>" } else { path };
            format!("{path}: Invalid value: {kind:?}: {}", error.message)
        });
        wrong.extend(messages);
    }
    match &wrong[..] {
        [] => {
            VALID.lock().insert(checked);
            Ok(document)
        }
        [one] => Err(one.clone()),
        several => Err(format!("[{}]", several.join(", "))),
    }
}

/// Returns the schema of the field at `path`.
fn schema_at(path: &str) -> &'static Value {
    let names = path.split('.').filter(|name| !name.is_empty());
    names.fold(&*SCHEMA, |schema, name| match name.split_once('[') {
        Some((name, _)) => &schema["properties"][name]["items"],
        None => &schema["properties"][name],
    })
}

fn prune(schema: &Value, value: &mut Value) {
    let keeps_all = schema["x-kubernetes-preserve-unknown-fields"] == true;
    match value {
        Value::Object(fields) if !keeps_all => {
            let known = schema["properties"].as_object();
            if let Some(known) = known {
                fields.retain(|name, value| known.contains_key(name) && !value.is_null());
                for (name, value) in fields {
                    prune(&known[name], value);
                }
            }
        }
        Value::Array(items) => items.iter_mut().for_each(|it| prune(&schema["items"], it)),
        _ => {}
    }
}

/// Checks types and numeric bounds, and appends violations to `wrong`.
fn check(schema: &Value, value: &Value, path: &str, wrong: &mut Vec<String>) {
    let is_of = |name: &str| match name {
        "object" => value.is_object(),
        "array" => value.is_array(),
        "string" => value.is_string(),
        "integer" => value.is_i64() || value.is_u64(),
        "boolean" => value.is_boolean(),
        other => panic!("{path}: {other}"),
    };
    if let Some(name) = schema["type"].as_str()
        && !is_of(name)
    {
        return wrong.push(format!("{path}: in body must be of type {name}"));
    }
    let count = |value: &Value| match value {
        Value::Array(items) => items.len() as f64,
        value => value.as_f64().unwrap_or_default(),
    };
    let mut bound = |name: &str, is_kept: fn(f64, f64) -> bool, relation: &str| {
        let Some(bound) = schema[name].as_f64() else {
            return;
        };
        if !is_kept(count(value), bound) {
            let message = format!("{path} in body should be {relation} {bound}");
            wrong.push(format!("{path}: Invalid value: {value}: {message}"));
        }
    };
    bound(
        "minimum",
        |value, bound| value >= bound,
        "greater than or equal to",
    );
    bound(
        "maximum",
        |value, bound| value <= bound,
        "less than or equal to",
    );
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                let path = format!("{path}.{name}");
                let path = path.trim_start_matches('.');
                check(schema_of(schema, name), value, path, wrong);
            }
        }
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                check(&schema["items"], item, &format!("{path}[{index}]"), wrong);
            }
        }
        _ => {}
    }
}

fn schema_of<'a>(schema: &'a Value, field: &str) -> &'a Value {
    match schema["properties"].get(field) {
        Some(schema) => schema,
        None => &schema["additionalProperties"],
    }
}

#[test]
fn schema_defaults_match_the_rust_defaults() {
    let document = json!({ "metadata": { "name": "media" }, "spec": {} });
    let admitted = admit(document).unwrap();
    let read: CacheSpec = serde_json::from_value(admitted["spec"].clone()).unwrap();
    assert_eq!(read, CacheSpec::default());
    assert_eq!(admitted["spec"]["nodes"]["max"], 14);
}

/// The API server validates each default before it applies nested defaults.
#[test]
fn every_default_passes_validation() {
    fn walk(schema: &Value, path: &str, seen: &mut usize) {
        if !schema["default"].is_null() {
            *seen += 1;
            let result = Validator::new().validate(schema, &schema["default"], None);
            assert!(result.is_ok(), "{path}: {result:?}");
        }
        for (name, schema) in schema["properties"].as_object().into_iter().flatten() {
            walk(schema, &format!("{path}.{name}"), seen);
        }
    }
    let mut seen = 0;
    walk(&SCHEMA["properties"]["spec"], "spec", &mut seen);
    assert!(seen > 15, "{seen}");
}

#[test]
fn scale_subresource_has_no_selector_for_autoscalers() {
    let definition = crd::definition();
    let scale = &definition["spec"]["versions"][0]["subresources"]["scale"];
    assert_eq!(scale["specReplicasPath"], ".spec.nodes.max");
    assert_eq!(scale["statusReplicasPath"], ".status.nodes.awake");
    assert_eq!(scale["labelSelectorPath"], Value::Null);
}
