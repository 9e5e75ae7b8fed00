//! A desired object of a cache, and its comparison with the live object.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::{ResourceExt, api::DynamicObject};
use serde_json::{Value, json};
use twox_hash::XxHash3_64;

use crate::{kinds::Kind, quantity};

/// The annotation with two fingerprints of the last applied object: its metadata, and the rest.
/// They reveal removed fields, which a comparison with the live object cannot.
pub const APPLIED: &str = "infinicache.io/applied";

/// The annotation with two such fingerprints of what admission changed in that object, if anything.
pub const ADMITTED: &str = "infinicache.io/admitted";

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
        fingerprints(&self.object, APPLIED)[1] != fingerprints(live, APPLIED)[1]
    }

    /// Compares `live` with the desired object, as admission has changed it.
    pub fn difference(&self, live: &DynamicObject) -> Difference {
        let deviations = self.deviations(live);
        let differs = |at: usize| {
            fingerprints(&self.object, APPLIED)[at] != fingerprints(live, APPLIED)[at]
                || !["", fingerprints(live, ADMITTED)[at]].contains(&&*deviations[at])
        };
        if differs(1) {
            Difference::Content
        } else if differs(0) {
            Difference::Metadata
        } else {
            Difference::None
        }
    }

    /// Returns the value of [`ADMITTED`] for the server's response to a write, unless that has it already.
    pub(crate) fn admitted(&self, stored: &DynamicObject) -> Option<String> {
        let deviations = self.deviations(stored);
        (deviations != fingerprints(stored, ADMITTED)).then(|| deviations.join("."))
    }

    /// Returns fingerprints of the values in which the metadata and the rest of `live` differ. One is empty
    /// if there are none.
    fn deviations(&self, live: &DynamicObject) -> [String; 2] {
        let metadata = |object: &DynamicObject| json!({ "labels": object.labels(), "annotations": object.annotations() });
        [
            (&metadata(live), &metadata(&self.object)),
            (&live.data, &self.object.data),
        ]
        .map(|(live, ours)| {
            deviation(live, ours)
                .map_or_else(String::new, |value| format!("{:016x}", fingerprint(&value)))
        })
    }
}

/// Returns the two fingerprints of an annotation, which are empty if it is missing.
fn fingerprints<'a>(object: &'a DynamicObject, annotation: &str) -> [&'a str; 2] {
    let text = object.annotations().get(annotation);
    text.and_then(|text| text.split_once('.'))
        .unwrap_or_default()
        .into()
}

pub(crate) fn fingerprint(value: &Value) -> u64 {
    XxHash3_64::oneshot(value.to_string().as_bytes())
}

/// Returns the values that `live` has in place of `ours`. It may have further ones, such as server-side defaults.
fn deviation(live: &Value, ours: &Value) -> Option<Value> {
    let at = |place: Value, live, ours| Some(json!([place, deviation(live, ours)?]));
    let found: Vec<Value> = match (live, ours) {
        // The API server drops empty values.
        (Value::Object(_) | Value::Null, Value::Object(ours)) => ours
            .iter()
            .filter_map(|(key, ours)| at(json!(key), &live[key], ours))
            .collect(),
        (Value::Null, _) if *ours == json!([]) || ours == "" => return None,
        (Value::Array(live), Value::Array(ours))
            if ours.iter().all(|item| item["name"].is_string()) =>
        {
            let named = |name: &Value| {
                live.iter()
                    .find(|live| live["name"] == *name)
                    .unwrap_or(&Value::Null)
            };
            ours.iter()
                .filter_map(|ours| at(ours["name"].clone(), named(&ours["name"]), ours))
                .collect()
        }
        (Value::Array(live), Value::Array(ours)) if live.len() == ours.len() => (0..ours.len())
            .filter_map(|index| at(json!(index), &live[index], &ours[index]))
            .collect(),
        _ => return (!quantity::is_equivalent(live, ours)).then(|| live.clone()),
    };
    (!found.is_empty()).then(|| found.into())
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
