//! Lets the in-memory controller models act on a real cluster, by copying its objects into their
//! store and writing their changes back.

use std::{collections::BTreeMap, sync::Mutex};

use infinicache_operator::kinds::Kind;
use kube::{
    Api, Client, Error, ResourceExt,
    api::{DeleteParams, DynamicObject, ListParams, PostParams},
};
use serde_json::{Value, json};

use crate::{
    api::store::{Key, without},
    world::{CACHE, place},
};

/// The metadata fields that the API server sets.
const SERVER_FIELDS: [&str; 6] = [
    "creationTimestamp",
    "generation",
    "managedFields",
    "namespace",
    "resourceVersion",
    "uid",
];

/// A namespace of a real cluster.
pub(crate) struct Mirror {
    client: Client,
    pub(crate) namespace: String,
    /// The objects as of the last read.
    seen: Mutex<BTreeMap<Key, Value>>,
}

fn kinds() -> impl Iterator<Item = Kind> {
    let others = [CACHE, Kind::POD, Kind::REVISION, Kind::SECRET];
    Kind::LISTED.into_iter().chain(others)
}

impl Mirror {
    pub(crate) fn new(client: &Client, namespace: &str) -> Self {
        Self {
            client: client.clone(),
            namespace: namespace.to_owned(),
            seen: Mutex::default(),
        }
    }

    /// Reads all objects of the namespace.
    pub(crate) async fn read(&self) -> BTreeMap<Key, Value> {
        let mut objects = BTreeMap::new();
        for kind in kinds() {
            let api = kind.api(&self.client, &self.namespace);
            for object in api.list(&ListParams::default()).await.unwrap() {
                let name = object.name_any();
                objects.insert((place(kind), name), typed(kind, &json!(object)));
            }
        }
        self.seen.lock().unwrap().clone_from(&objects);
        objects
    }

    /// Writes the changes since the last read.
    pub(crate) async fn write(&self, objects: &BTreeMap<Key, Value>) {
        let seen = self.seen.lock().unwrap().clone();
        for kind in kinds() {
            let api = kind.api(&self.client, &self.namespace);
            let is_of_kind = |key: &&Key| key.0 == place(kind);
            for key in objects.keys().filter(is_of_kind) {
                let (before, mut after) = (seen.get(key), typed(kind, &objects[key]));
                if let Some(before) = before {
                    // The in-memory store keeps its own counters.
                    for field in ["generation", "resourceVersion"] {
                        after["metadata"][field] = before["metadata"][field].clone();
                    }
                }
                if before != Some(&after) {
                    settle(key, change(&api, before, &after).await);
                }
            }
            let is_gone = |key: &&Key| !objects.contains_key(*key);
            let now = DeleteParams::default().grace_period(0);
            for key in seen.keys().filter(is_of_kind).filter(is_gone) {
                settle(key, api.delete(&key.1, &now).await.map(drop));
            }
        }
    }
}

/// Adds `apiVersion` and `kind`, which list items lack.
fn typed(kind: Kind, object: &Value) -> Value {
    let mut object = object.clone();
    object["apiVersion"] = json!(kind.api_version());
    object["kind"] = json!(kind.kind);
    object
}

/// Ignores conflicts with other controllers. The next round sees their changes and retries.
fn settle(key: &Key, done: Result<(), Error>) {
    match done {
        Err(Error::Api(status)) if [404, 409].contains(&status.code) => {}
        // Shown if the test fails.
        Err(Error::Api(status)) => eprintln!("{} {}: {}", key.0.plural, key.1, status.message),
        Err(error) => panic!("{error}"),
        Ok(()) => {}
    }
}

/// Creates or replaces an object, and then its status subresource.
async fn change(
    api: &Api<DynamicObject>,
    before: Option<&Value>,
    after: &Value,
) -> Result<(), Error> {
    let params = PostParams::default();
    let name = after["metadata"]["name"].as_str().unwrap();
    let mut object = after.clone();
    let live = match before {
        None => {
            let metadata = object["metadata"].as_object_mut().unwrap();
            metadata.retain(|field, _| !SERVER_FIELDS.contains(&&**field));
            api.create(&params, &read(&object)).await?
        }
        Some(before) if without(before, &["status"]) != without(after, &["status"]) => {
            api.replace(name, &params, &read(&object)).await?
        }
        Some(before) => read(before),
    };
    if !after["status"].is_null() && live.data.get("status") != after.get("status") {
        object["metadata"] = json!(live.metadata);
        api.replace_status(name, &params, &read(&object)).await?;
    }
    Ok(())
}

fn read(object: &Value) -> DynamicObject {
    serde_json::from_value(object.clone()).unwrap()
}
