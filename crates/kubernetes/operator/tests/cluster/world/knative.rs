//! Models Knative. A new template creates a revision with its own pod. The previous pod, which may
//! hold data, is stopped once the new one is ready.
//!
//! A revision without a running pod by the progress deadline fails permanently. The latest revision
//! is recreated if it is deleted.

use infinicache_operator::kinds::Kind;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

use super::{
    key,
    kubernetes::{fits, hash, matching, of_kind, owner, pod, schedule},
};
use crate::api::store::{Key, Store};

const SERVICE: &str = "serving.knative.dev/service";
const REVISION: &str = "serving.knative.dev/revision";
const ROUTING: &str = "serving.knative.dev/routingState";

/// Seconds that the first pod of a revision has to start.
const PROGRESS_DEADLINE: i64 = 600;

pub(super) fn act(store: &mut Store) {
    for (at, service) in of_kind(store, Kind::NODE) {
        serve(store, &at, service);
    }
    let has_lost_revision = |pod: &Value| {
        let revision = pod["metadata"]["labels"][REVISION].as_str();
        revision.is_some_and(|name| !store.objects.contains_key(&key(Kind::REVISION, name)))
    };
    for (at, _) in matching(store, Kind::POD, has_lost_revision) {
        store.remove(&at);
    }
}

fn serve(store: &mut Store, at: &Key, mut service: Value) {
    let name = at.1.clone();
    let revision = revision(&service);
    let is_new = create_revision(store, &service, &revision);
    let is_latest = service["status"]["latestCreatedRevisionName"] == *revision;
    let was_ready = service["status"]["latestReadyRevisionName"].clone();
    let image = service["spec"]["template"]["spec"]["containers"][0]["image"].to_string();
    // Knative resolves images itself, before it creates a pod.
    let failure = if image.contains("missing") {
        Some(format!("Unable to fetch image {image}"))
    } else {
        if is_new || !is_latest {
            start(store, &service);
        }
        if store.memory.is_some() {
            // Older pods are scheduled first.
            schedule(store);
        }
        (was_ready != *revision)
            .then(|| scheduling_failure(store, &revision))
            .flatten()
    };
    let (ready, conditions) = if let Some(failure) = failure {
        let why = format!("Revision {revision:?} failed with message: {failure}");
        let ready = if was_ready.is_null() {
            format!("Configuration {name:?} does not have any ready Revision.")
        } else {
            why.clone()
        };
        let conditions = json!([
            { "type": "Ready", "status": "False", "message": ready },
            { "type": "ConfigurationsReady", "status": "False", "message": why },
        ]);
        (was_ready, conditions)
    } else {
        // The new revision is ready, so stop the running pods of earlier ones.
        for (key, pod) in pods(store, &name) {
            let is_old = pod["metadata"]["labels"][REVISION] != *revision;
            if is_latest && is_old && pod["status"]["phase"] == "Running" {
                store.remove(&key);
            }
        }
        let conditions = json!([{ "type": "Ready", "status": "True" }]);
        (json!(revision), conditions)
    };
    route(store, &name, [&json!(revision), &ready]);
    service["status"] = json!({
        "observedGeneration": service["metadata"]["generation"],
        "latestCreatedRevisionName": revision,
        "latestReadyRevisionName": ready,
        "url": format!("http://{name}"),
        "conditions": conditions,
    });
    store.replace(at, service);
}

/// Returns why a revision's first pod does not run, and removes it after the progress deadline.
fn scheduling_failure(store: &mut Store, revision: &str) -> Option<String> {
    let at = key(Kind::POD, revision);
    let Some(pod) = store.objects.get(&at) else {
        return Some("Initial scale was never achieved".into());
    };
    if pod["status"]["phase"] == "Running" || fits(store, pod) {
        return None;
    }
    let created = pod["metadata"]["creationTimestamp"].as_str().unwrap();
    let created: Timestamp = created.parse().unwrap();
    if Timestamp::now().as_second() - created.as_second() > PROGRESS_DEADLINE {
        store.remove(&at);
    }
    Some("Insufficient memory".into())
}

/// Creates a revision if it does not exist, and returns whether it did so.
fn create_revision(store: &mut Store, service: &Value, name: &str) -> bool {
    let at = key(Kind::REVISION, name);
    if store.objects.contains_key(&at) {
        return false;
    }
    let template = &service["spec"]["template"];
    let mut labels = template["metadata"]["labels"].clone();
    labels[SERVICE] = service["metadata"]["name"].clone();
    let metadata = json!({ "labels": labels, "ownerReferences": [owner(service)] });
    store.add(
        at,
        json!({ "metadata": metadata, "spec": template["spec"] }),
    );
    true
}

/// Marks these revisions of a node as active, and its others as reserve.
fn route(store: &mut Store, name: &str, active: [&Value; 2]) {
    for (key, mut revision) in of_node(store, Kind::REVISION, name) {
        let is_active = active.iter().any(|it| **it == *key.1);
        let state = if is_active { "active" } else { "reserve" };
        revision["metadata"]["labels"][ROUTING] = json!(state);
        store.replace(&key, revision);
    }
}

fn revision(service: &Value) -> String {
    let template = service["spec"]["template"].to_string();
    let name = service["metadata"]["name"].as_str().unwrap();
    format!("{name}-{:x}", hash(&template))
}

/// Returns the pods of a node.
pub(super) fn pods(store: &Store, name: &str) -> Vec<(Key, Value)> {
    of_node(store, Kind::POD, name)
}

fn of_node(store: &Store, kind: Kind, name: &str) -> Vec<(Key, Value)> {
    matching(store, kind, |object| {
        object["metadata"]["labels"][SERVICE] == *name
    })
}

/// Starts the pod of a node's latest revision, unless it exists.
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

/// Scales an idle node to zero.
pub(super) fn sleep(store: &mut Store, name: &str) {
    for (key, _) in pods(store, name) {
        store.remove(&key);
    }
}
