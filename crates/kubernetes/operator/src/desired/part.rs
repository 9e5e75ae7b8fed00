//! A desired object of a cache, and its comparison with the live object.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::{ResourceExt, api::DynamicObject};
use serde_json::{Value, json};
use twox_hash::XxHash3_64;

use crate::{kinds::Kind, quantity};

/// The annotation with two fingerprints of the last applied object: its metadata, and the rest.
/// They reveal removed fields, which a comparison with the live object cannot.
pub const APPLIED: &str = "infinicache.io/applied";

/// A desired Kubernetes object that belongs to a cache.
#[derive(Clone, Debug, PartialEq)]
pub struct CachePart {
    /// The kind of the object.
    pub kind: Kind,
    /// The object, with only the fields that the operator manages.
    pub object: DynamicObject,
}

/// The extent to which a live object differs from the desired one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Difference {
    /// No relevant difference.
    None,
    /// Only labels or annotations differ. Updating them restarts nothing.
    Metadata,
    /// Other fields differ.
    Content,
}

impl CachePart {
    /// Creates a part from `document`, adding the `owner` reference and the fingerprints.
    pub fn new(kind: Kind, mut document: Value, owner: &OwnerReference) -> Self {
        document["metadata"]["ownerReferences"] = json!([owner]);
        Self::without_owner(kind, document)
    }

    /// Creates a part in another namespace, where the cache cannot be its owner.
    pub(super) fn without_owner(kind: Kind, mut document: Value) -> Self {
        document["apiVersion"] = json!(kind.api_version());
        document["kind"] = json!(kind.kind);
        let mut object: DynamicObject =
            serde_json::from_value(document).expect("the manifest is a valid object");
        let metadata = fingerprint(&json!(object.metadata));
        let content = fingerprint(&object.data);
        let mark = format!("{metadata:016x}.{content:016x}");
        object.annotations_mut().insert(APPLIED.into(), mark);
        Self { kind, object }
    }

    /// Returns the name of the object.
    pub fn name(&self) -> String {
        self.object.name_any()
    }

    /// Returns whether the desired content changed since `live` was applied, ignoring other edits.
    pub fn changed_since_applied(&self, live: &DynamicObject) -> bool {
        fingerprints(&self.object).map(|it| it.1) != fingerprints(live).map(|it| it.1)
    }

    /// Compares `live` with the desired object.
    pub fn difference(&self, live: &DynamicObject) -> Difference {
        let (ours, theirs) = (fingerprints(&self.object), fingerprints(live));
        let is_same = |part: fn(&(String, String)) -> &String| {
            ours.as_ref().map(part) == theirs.as_ref().map(part)
        };
        if !is_same(|mark| &mark.1) || !covers(&live.data, &self.object.data) {
            return Difference::Content;
        }
        let has = |theirs: &BTreeMap<String, String>, ours: &BTreeMap<String, String>| {
            ours.iter()
                .all(|(key, value)| theirs.get(key) == Some(value))
        };
        let is_labelled = has(live.labels(), self.object.labels());
        let is_annotated = has(live.annotations(), self.object.annotations());
        if is_same(|mark| &mark.0) && is_labelled && is_annotated {
            Difference::None
        } else {
            Difference::Metadata
        }
    }
}

/// Returns the two fingerprints of [`APPLIED`].
fn fingerprints(object: &DynamicObject) -> Option<(String, String)> {
    let (metadata, content) = object.annotations().get(APPLIED)?.split_once('.')?;
    Some((metadata.to_owned(), content.to_owned()))
}

pub(super) fn fingerprint(value: &Value) -> u64 {
    XxHash3_64::oneshot(value.to_string().as_bytes())
}

/// Returns whether `live` contains all of `ours`. It may have more, such as server-side defaults.
fn covers(live: &Value, ours: &Value) -> bool {
    match (live, ours) {
        (Value::Object(live), Value::Object(ours)) => ours.iter().all(|(key, ours)| {
            let live = live.get(key).unwrap_or(&Value::Null);
            covers(live, ours)
        }),
        (Value::Array(live), Value::Array(ours))
            if ours.iter().all(|it| it["name"].is_string()) =>
        {
            ours.iter().all(|ours| {
                let same = live.iter().find(|live| live["name"] == ours["name"]);
                same.is_some_and(|live| covers(live, ours))
            })
        }
        (Value::Array(live), Value::Array(ours)) => {
            live.len() == ours.len() && live.iter().zip(ours).all(|(live, ours)| covers(live, ours))
        }
        // The API server drops empty values.
        (Value::Null, Value::Object(ours)) => ours.values().all(|it| covers(&Value::Null, it)),
        (Value::Null, Value::Array(ours)) => ours.is_empty(),
        (Value::Null, Value::String(ours)) => ours.is_empty(),
        (live, ours) => quantity::is_equivalent(live, ours),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(document: Value) -> CachePart {
        let owner = OwnerReference {
            name: "media".into(),
            uid: "1".into(),
            ..OwnerReference::default()
        };
        CachePart::new(Kind::DEPLOYMENT, document, &owner)
    }

    fn deployment() -> Value {
        json!({
            "metadata": { "name": "a", "labels": { "x": "y" } },
            "spec": {
                "template": { "spec": {
                    "containers": [{ "name": "a", "cpu": "0.1", "env": [{ "name": "A", "value": "" }] }],
                } },
                "types": ["Ingress"],
            },
        })
    }

    /// Returns `part` as the API server would store it.
    fn live(part: &CachePart) -> Value {
        let mut live = json!(part.object);
        live["metadata"]["resourceVersion"] = json!("7");
        live["spec"]["progressDeadlineSeconds"] = json!(600);
        let container = &mut live["spec"]["template"]["spec"]["containers"][0];
        container["cpu"] = json!("100m");
        container["terminationMessagePath"] = json!("/dev/termination-log");
        container["env"][0].as_object_mut().unwrap().remove("value");
        live
    }

    #[test]
    fn defaults_and_normalization_are_ignored() {
        let part = part(deployment());
        let live = serde_json::from_value(live(&part)).unwrap();
        assert_eq!(part.difference(&live), Difference::None);
    }

    #[test]
    fn edits_and_removed_fields_are_detected() {
        let part = part(deployment());
        let differs = |change: fn(&mut Value)| {
            let mut live = live(&part);
            change(&mut live);
            part.difference(&serde_json::from_value(live).unwrap())
        };
        let label = |live: &mut Value| live["metadata"]["labels"]["x"] = json!("z");
        assert_eq!(differs(label), Difference::Metadata);
        let container = |live: &mut Value| {
            live["spec"]["template"]["spec"]["containers"][0]["cpu"] = json!("200m");
        };
        assert_eq!(differs(container), Difference::Content);
        let list = |live: &mut Value| live["spec"]["types"] = json!(["Ingress", "Egress"]);
        assert_eq!(differs(list), Difference::Content);

        let mut less = deployment();
        less["spec"].as_object_mut().unwrap().remove("types");
        let live = serde_json::from_value(live(&part)).unwrap();
        assert_eq!(self::part(less).difference(&live), Difference::Content);
        let mut less = deployment();
        less["metadata"]["labels"] = json!({});
        assert_eq!(self::part(less).difference(&live), Difference::Metadata);
    }
}
