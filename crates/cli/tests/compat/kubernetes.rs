//! The `Cache` resource and the Helm values, as the operator generates them.

use infinicache_operator::install::{self, chart};
use serde_json::Value;

use crate::release::{self, Items};

fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn text(string: &Value) -> &str {
    string.as_str().expect("a string")
}

/// Adds the type and enum values of the field at `path`, and of every field below it.
fn add_field(items: &mut Items, path: &str, schema: &Value) {
    if schema["x-kubernetes-int-or-string"] == true {
        items.extend(["integer", "string"].map(|kind| format!("{path} {kind}")));
    } else {
        items.insert(format!("{path} {}", text(&schema["type"])));
    }
    if schema["x-kubernetes-preserve-unknown-fields"] == true {
        items.insert(format!("{path} keeps-unknown-fields"));
    }
    items.extend(elements(&schema["enum"]).map(|value| format!("{path} ={}", text(value))));
    for (name, field) in members(&schema["properties"]) {
        let path = format!("{path}.{name}");
        // The API server fills in defaults before it validates.
        if elements(&schema["required"]).any(|it| it == name) && field.get("default").is_none() {
            items.insert(release::required(&path));
        }
        add_field(items, &path, field);
    }
    for (keyword, suffix) in [("items", "[]"), ("additionalProperties", ".*")] {
        if schema[keyword].is_object() {
            add_field(items, &format!("{path}{suffix}"), &schema[keyword]);
        }
    }
}

#[test]
fn released_cache_fields_exist() {
    let spec = &install::definition()["spec"];
    let (group, names) = (text(&spec["group"]), &spec["names"]);
    let mut current = Items::new();
    for version in elements(&spec["versions"]).filter(|it| it["served"] == true) {
        let root = format!(
            "{group}/{} {}",
            text(&version["name"]),
            text(&names["kind"])
        );
        add_field(&mut current, &root, &version["schema"]["openAPIV3Schema"]);
        current.insert(format!("{root} scope {}", text(&spec["scope"])));
        let spellings = [&names["plural"], &names["singular"]].into_iter();
        let spellings = spellings.chain(elements(&names["shortNames"]));
        current.extend(spellings.map(|name| format!("{root} name {}", text(name))));
        let subresources = members(&version["subresources"]);
        current.extend(subresources.map(|(name, _)| format!("{root} subresource {name}")));
    }
    release::assert_kept("cache-fields.txt", &current);
    release::assert_nothing_newly_required("cache-fields.txt", &current, |path| {
        format!("{} object", path.rsplit_once('.').unwrap().0)
    });
}

/// Adds the type of the Helm value at `path`, and of every value below it.
fn add_value(items: &mut Items, path: &str, value: &Value) {
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    items.insert(format!("{path} {kind}"));
    for (name, value) in members(value) {
        add_value(items, &format!("{path}.{name}"), value);
    }
}

#[test]
fn released_helm_values_are_used() {
    let handwritten = include_str!("../../../../deploy/chart/templates/volumes.yaml");
    let templates = chart::operator().unwrap() + &chart::crd().unwrap() + handwritten;
    let used: Vec<&str> = templates
        .split(".Values.")
        .skip(1)
        .filter_map(|rest| rest.split(|it: char| !it.is_alphanumeric()).next())
        .collect();
    let mut current = Items::new();
    for (name, value) in members(&chart::values()) {
        if used.contains(&name.as_str()) {
            add_value(&mut current, name, value);
        }
    }
    release::assert_kept("helm-values.txt", &current);
}
