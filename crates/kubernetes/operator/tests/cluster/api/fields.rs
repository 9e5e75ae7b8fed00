//! Who manages which field, and what it means to apply a document.
//!
//! A manager that applies a document manages the fields that it has. A field that its next document
//! does not have goes, unless another manager has it too. The maker of an object and the one that
//! applies it are two managers, though they have the same name.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

/// Names of fields from the top down; an item of a list is called by its keys.
pub(crate) type Path = Vec<String>;

/// Lists whose items have keys, by the name of their field. All others are one value.
const KEYED: [(&str, &[&str]); 8] = [
    ("conditions", &["type"]),
    ("containers", &["name"]),
    ("env", &["name"]),
    ("imagePullSecrets", &["name"]),
    ("ownerReferences", &["uid"]),
    ("ports", &["name"]),
    ("volumeMounts", &["mountPath"]),
    ("volumes", &["name"]),
];

fn keys_of(field: &str) -> Option<&'static [&'static str]> {
    let keyed = KEYED.iter().find(|(name, _)| *name == field);
    keyed.map(|(_, keys)| *keys)
}

fn key(item: &Value, keys: &[&str]) -> String {
    let keys: Vec<&Value> = keys.iter().map(|key| &item[*key]).collect();
    format!("k:{}", json!(keys))
}

/// The fields that a document has.
pub(crate) fn fields(document: &Value) -> BTreeSet<Path> {
    let mut fields = BTreeSet::new();
    collect(document, &mut Vec::new(), &mut fields);
    // No manager owns the fields that identify the object.
    let identity = ["apiVersion", "kind", "metadata"];
    fields.retain(|path| match &path[..] {
        [first] => !identity.contains(&&**first),
        [first, second, ..] if first == "metadata" => {
            ["labels", "annotations", "ownerReferences"].contains(&&**second)
        }
        _ => true,
    });
    fields
}

fn collect(value: &Value, path: &mut Path, fields: &mut BTreeSet<Path>) {
    match value {
        Value::Object(map) if !map.is_empty() => {
            for (name, value) in map {
                path.push(name.clone());
                collect(value, path, fields);
                path.pop();
            }
        }
        Value::Array(items) => {
            let Some(keys) = path.last().and_then(|field| keys_of(field)) else {
                fields.insert(path.clone());
                return;
            };
            for item in items {
                path.push(key(item, keys));
                fields.insert(path.clone());
                collect(item, path, fields);
                path.pop();
            }
        }
        _ => {
            fields.insert(path.clone());
        }
    }
}

/// Takes a field out of a document, and what is empty then.
fn remove(value: &mut Value, path: &[String], field: &str) {
    let Some((first, rest)) = path.split_first() else {
        return;
    };
    match value {
        Value::Object(map) => {
            if rest.is_empty() {
                map.remove(first);
            } else if let Some(inner) = map.get_mut(first) {
                remove(inner, rest, first);
                let is_empty = inner.as_object().is_some_and(Map::is_empty)
                    || inner.as_array().is_some_and(Vec::is_empty);
                if is_empty {
                    map.remove(first);
                }
            }
        }
        Value::Array(items) => {
            let keys = keys_of(field).unwrap();
            let Some(at) = items.iter().position(|item| key(item, keys) == *first) else {
                return;
            };
            if rest.is_empty() {
                items.remove(at);
            } else {
                remove(&mut items[at], rest, "");
            }
        }
        _ => {}
    }
}

fn merge(live: &mut Value, applied: &Value, field: &str) {
    match (live, applied) {
        (Value::Object(live), Value::Object(applied)) => {
            for (name, applied) in applied {
                merge(live.entry(name).or_insert(Value::Null), applied, name);
            }
        }
        (Value::Array(live), Value::Array(applied)) if keys_of(field).is_some() => {
            let keys = keys_of(field).unwrap();
            for applied in applied {
                match live
                    .iter_mut()
                    .find(|it| key(it, keys) == key(applied, keys))
                {
                    Some(live) => merge(live, applied, ""),
                    None => live.push(applied.clone()),
                }
            }
        }
        (live, applied) => *live = applied.clone(),
    }
}

/// Who manages which fields of an object, as `metadata.managedFields` tells it.
fn managed(object: &Value) -> Vec<(Value, BTreeSet<Path>)> {
    let entries = object["metadata"]["managedFields"].as_array();
    let entries = entries.into_iter().flatten();
    let read = |entry: &Value| {
        let fields = serde_json::from_value(entry["fieldsV1"]["paths"].clone()).unwrap();
        let who = json!([entry["manager"], entry["operation"], entry["subresource"]]);
        (who, fields)
    };
    entries.map(read).collect()
}

/// Notes that a manager manages these fields now, and no others.
pub(crate) fn manage(object: &mut Value, manager: &str, operation: &str, fields: &BTreeSet<Path>) {
    let entries = object["metadata"]["managedFields"].as_array().cloned();
    let mut entries = entries.unwrap_or_default();
    let is_it = |it: &Value| it["manager"] == manager && it["operation"] == operation;
    entries.retain(|entry| !is_it(entry));
    entries.push(json!({
        "manager": manager,
        "operation": operation,
        "apiVersion": object["apiVersion"],
        "fieldsType": "FieldsV1",
        "fieldsV1": { "paths": fields },
    }));
    object["metadata"]["managedFields"] = json!(entries);
}

/// What another manager has, and a document says otherwise.
pub(crate) fn conflicts(live: &Value, document: &Value, manager: &str) -> Vec<String> {
    let mut conflicts = Vec::new();
    for (who, theirs) in managed(live) {
        let changes = |path: &&Path| {
            let pointer = format!("/{}", path.join("/"));
            let said = document.pointer(&pointer);
            theirs.contains(*path) && said.is_some() && said != live.pointer(&pointer)
        };
        if who[0] != manager {
            let ours = fields(document);
            let changed = ours.iter().filter(changes);
            conflicts.extend(
                changed.map(|path| format!("conflict with {}: .{}", who[0], path.join("."))),
            );
        }
    }
    conflicts
}

/// Applies a document, forced: its fields are the manager's from then on.
pub(crate) fn apply(live: &Value, document: &Value, manager: &str) -> Value {
    let who = json!([manager, "Apply", null]);
    let ours = fields(document);
    let (before, others): (Vec<_>, Vec<_>) = managed(live).into_iter().partition(|it| it.0 == who);
    let before: BTreeSet<Path> = before.into_iter().flat_map(|it| it.1).collect();
    let others: BTreeSet<Path> = others.into_iter().flat_map(|it| it.1).collect();
    let mut object = live.clone();
    // An item of a list comes before its fields, without which it could not be found.
    for path in before.difference(&ours) {
        if !others.contains(path) {
            remove(&mut object, path, "");
        }
    }
    let mut applied = document.clone();
    let metadata = applied["metadata"].as_object_mut().unwrap();
    metadata.retain(|field, _| ["labels", "annotations", "ownerReferences"].contains(&&**field));
    merge(&mut object, &applied, "");
    if before != ours {
        manage(&mut object, manager, "Apply", &ours);
    }
    object
}

#[test]
fn a_field_goes_when_its_manager_does_not_say_it_any_more_and_no_other_does() {
    let live = json!({ "metadata": {}, "spec": { "own": 1 } });
    let document = json!({ "metadata": {}, "spec": {
        "a": 1, "b": { "c": 2 }, "env": [{ "name": "x", "value": "1" }, { "name": "y" }],
    } });
    let live = apply(&live, &document, "it");
    assert_eq!(live["spec"]["own"], 1);
    assert_eq!(live["spec"]["b"]["c"], 2);
    let less = json!({ "metadata": {}, "spec": { "a": 1, "env": [{ "name": "y" }] } });
    let mut made = live.clone();
    let after = apply(&live, &less, "it");
    assert_eq!(
        after["spec"],
        json!({ "a": 1, "own": 1, "env": [{ "name": "y" }] })
    );
    // What its maker said stays.
    manage(&mut made, "it", "Update", &fields(&document));
    assert_eq!(apply(&made, &less, "it")["spec"]["b"]["c"], 2);
}
