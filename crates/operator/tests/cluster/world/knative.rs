//! What Knative does: a new template is a new revision with a pod of its own; Knative stops the pod
//! before it once the new one is ready, and that pod may hold something until then.

use infinicache_operator::kinds::Kind;
use serde_json::{Value, json};

use super::{
    key,
    kubernetes::{hash, of_kind, owner, pod},
};
use crate::api::store::{Key, Store};

const SERVICE: &str = "serving.knative.dev/service";
const REVISION: &str = "serving.knative.dev/revision";
const ROUTING: &str = "serving.knative.dev/routingState";

pub(super) fn act(store: &mut Store) {
    for (at, service) in of_kind(store, Kind::NODE) {
        serve(store, &at, service);
    }
}

fn serve(store: &mut Store, at: &Key, mut service: Value) {
    let name = at.1.clone();
    let revision = revision(&service);
    let before = service["status"]["latestCreatedRevisionName"].clone();
    let image = service["spec"]["template"]["spec"]["containers"][0]["image"].to_string();
    // It looks images up itself, before there is a pod.
    let is_there = !image.contains("missing");
    let was_ready = !service["status"]["latestReadyRevisionName"].is_null();
    let conditions = if is_there {
        json!([{ "type": "Ready", "status": "True" }])
    } else {
        let why =
            format!("Revision {revision:?} failed with message: Unable to fetch image {image}");
        let ready = if was_ready {
            why.clone()
        } else {
            format!("Configuration {name:?} does not have any ready Revision.")
        };
        json!([
            { "type": "Ready", "status": "False", "message": ready },
            { "type": "ConfigurationsReady", "status": "False", "message": why },
        ])
    };
    if before != *revision && is_there {
        start(store, &service);
    } else if is_there {
        // Now that there is another, those of earlier revisions are gone.
        for (key, pod) in pods(store, &name) {
            if pod["metadata"]["labels"][REVISION] != *revision {
                store.remove(&key);
            }
        }
    }
    if is_there {
        route(store, &service, &revision);
    }
    let ready = &service["status"]["latestReadyRevisionName"];
    let ready = if is_there { &json!(revision) } else { ready };
    service["status"] = json!({
        "observedGeneration": service["metadata"]["generation"],
        "latestCreatedRevisionName": revision,
        "latestReadyRevisionName": ready,
        "url": format!("http://{name}"),
        "conditions": conditions,
    });
    store.replace(at, service);
}

/// Routes to a revision, and to none before it.
fn route(store: &mut Store, service: &Value, latest: &str) {
    let name = &service["metadata"]["name"];
    let at = key(Kind::REVISION, latest);
    if !store.objects.contains_key(&at) {
        let mut labels = service["spec"]["template"]["metadata"]["labels"].clone();
        labels[SERVICE] = name.clone();
        let metadata = json!({ "labels": labels, "ownerReferences": [owner(service)] });
        store.add(at, json!({ "metadata": metadata, "spec": {} }));
    }
    for (key, mut revision) in of_kind(store, Kind::REVISION) {
        if revision["metadata"]["labels"][SERVICE] == *name {
            let state = if key.1 == latest { "active" } else { "reserve" };
            revision["metadata"]["labels"][ROUTING] = json!(state);
            store.replace(&key, revision);
        }
    }
}

fn revision(service: &Value) -> String {
    let template = service["spec"]["template"].to_string();
    let name = service["metadata"]["name"].as_str().unwrap();
    format!("{name}-{:x}", hash(&template))
}

/// The pods of a node.
pub(super) fn pods(store: &Store, name: &str) -> Vec<(Key, Value)> {
    let pods = of_kind(store, Kind::POD).into_iter();
    pods.filter(|(_, pod)| pod["metadata"]["labels"][SERVICE] == *name)
        .collect()
}

/// Starts the pod of a node's latest revision, if it does not run.
pub(super) fn start(store: &mut Store, service: &Value) {
    let revision = revision(service);
    let key = key(Kind::POD, &revision);
    if store.objects.contains_key(&key) {
        return;
    }
    let mut pod = pod(service, &service["spec"]["template"], &revision);
    pod["metadata"]["labels"][SERVICE] = service["metadata"]["name"].clone();
    pod["metadata"]["labels"][REVISION] = json!(revision);
    store.add(key, pod);
}

/// Stops the pods of a node: it has not been asked for anything for long.
pub(super) fn sleep(store: &mut Store, name: &str) {
    for (key, _) in pods(store, name) {
        store.remove(&key);
    }
}
