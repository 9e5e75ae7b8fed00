//! One object of a cache, marked as its own and with what it was made of.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::{ResourceExt, api::DynamicObject};
use serde_json::{Value, json};
use twox_hash::XxHash3_64;

use crate::{kinds::Kind, quantity};

/// What an object was when it was applied last: two fingerprints, of its metadata and of the rest.
/// They tell what has left a document since, which the object itself cannot.
pub const APPLIED: &str = "infinicache.io/applied";

/// An object that a cache consists of.
#[derive(Clone, Debug, PartialEq)]
pub struct CachePart {
    /// Its kind.
    pub kind: Kind,
    /// The object, as far as it is ours to say.
    pub object: DynamicObject,
}

/// How an object differs from what it is to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Difference {
    /// In nothing that matters.
    None,
    /// In its labels or annotations, which restart nothing.
    Metadata,
    /// In more than that.
    Content,
}

impl CachePart {
    /// The object of `document`, which belongs to `owner`.
    pub fn new(kind: Kind, mut document: Value, owner: &OwnerReference) -> Self {
        document["apiVersion"] = json!(kind.api_version());
        document["kind"] = json!(kind.kind);
        document["metadata"]["ownerReferences"] = json!([owner]);
        let mut object: DynamicObject =
            serde_json::from_value(document).expect("a document of ours is an object");
        let metadata = fingerprint(&json!(object.metadata));
        let content = fingerprint(&object.data);
        let mark = format!("{metadata:016x}.{content:016x}");
        object.annotations_mut().insert(APPLIED.into(), mark);
        Self { kind, object }
    }

    /// Its name.
    pub fn name(&self) -> String {
        self.object.name_any()
    }

    /// Whether its content has changed since `live` was applied, whatever others have done to that.
    pub fn has_other_content_than_applied(&self, live: &DynamicObject) -> bool {
        marks(&self.object).map(|it| it.1) != marks(live).map(|it| it.1)
    }

    /// How `live` differs from it.
    pub fn difference(&self, live: &DynamicObject) -> Difference {
        let (ours, theirs) = (marks(&self.object), marks(live));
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
fn marks(object: &DynamicObject) -> Option<(String, String)> {
    let (metadata, content) = object.annotations().get(APPLIED)?.split_once('.')?;
    Some((metadata.to_owned(), content.to_owned()))
}

fn fingerprint(value: &Value) -> u64 {
    XxHash3_64::oneshot(value.to_string().as_bytes())
}

/// Whether all that `ours` says is so in `live`, which says more: what an API server fills in.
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
        // An API server keeps nothing that is empty.
        (Value::Null, Value::Object(ours)) => ours.values().all(|it| covers(&Value::Null, it)),
        (Value::Null, Value::Array(ours)) => ours.is_empty(),
        (Value::Null, Value::String(ours)) => ours.is_empty(),
        (live, ours) => quantity::means_the_same(live, ours),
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

    /// What an API server makes of a part.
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
    fn what_an_api_server_adds_or_writes_otherwise_is_no_difference() {
        let part = part(deployment());
        let live = serde_json::from_value(live(&part)).unwrap();
        assert_eq!(part.difference(&live), Difference::None);
    }

    #[test]
    fn what_others_change_is_one_and_so_is_what_has_left_the_document() {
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
