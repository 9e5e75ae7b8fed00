//! Error responses, worded like those of a real API server.

use serde_json::{Value, json};

use super::{answer::Answer, store::Key};

/// Returns a failure `Status`.
pub(super) fn refusal(code: u16, reason: &str, message: &str) -> Answer {
    let status = json!({
        "apiVersion": "v1",
        "kind": "Status",
        "metadata": {},
        "status": "Failure",
        "message": message,
        "reason": reason,
        "code": code,
    });
    (code, status)
}

/// Formats an object by resource, such as `deployments.apps "media"`.
fn resource((place, name): &Key) -> String {
    match &*place.group {
        "" => format!("{} {name:?}", place.plural),
        group => format!("{}.{group} {name:?}", place.plural),
    }
}

/// Formats an object by kind, such as `Deployment.apps "media"`.
fn kind((place, name): &Key, live: &Value) -> String {
    let kind = live["kind"].as_str().unwrap_or_default();
    match &*place.group {
        "" => format!("{kind} {name:?}"),
        group => format!("{kind}.{group} {name:?}"),
    }
}

pub(super) fn not_found(key: &Key) -> Answer {
    refusal(404, "NotFound", &format!("{} not found", resource(key)))
}

pub(super) fn already_exists(key: &Key) -> Answer {
    let message = format!("{} already exists", resource(key));
    refusal(409, "AlreadyExists", &message)
}

fn conflict(what: &str, why: &str) -> Answer {
    let message = format!("Operation cannot be fulfilled on {what}: {why}");
    refusal(409, "Conflict", &message)
}

pub(super) fn modified(key: &Key) -> Answer {
    let why = "the object has been modified; please apply your changes to the latest version and try again";
    conflict(&resource(key), why)
}

/// Returns the error for an apply with a UID to an object that does not exist.
pub(super) fn uid_of_nothing(key: &Key, uid: &str) -> Answer {
    let why = format!(
        "uid mismatch: the provided object specified uid {uid}, and no existing object was found"
    );
    conflict(&resource(key), &why)
}

/// Returns the error for an attempt to change an object's UID.
pub(super) fn another_uid(key: &Key, live: &Value, uid: &Value) -> Answer {
    let why = format!("metadata.uid: Invalid value: {uid}: field is immutable");
    let (code, mut status) = invalid(key, live, &why);
    status["details"] = json!({ "causes": [{ "field": "metadata.uid" }] });
    (code, status)
}

pub(super) fn invalid(key: &Key, object: &Value, why: &str) -> Answer {
    let message = format!("{} is invalid: {why}", kind(key, object));
    refusal(422, "Invalid", &message)
}

/// Returns the error for a delete whose precondition fails.
pub(super) fn precondition(key: &Key, live: &Value, field: &str, wanted: &Value) -> Answer {
    let [wanted, there] = [wanted, &live["metadata"][field]].map(|it| it.as_str().unwrap());
    let (name, what) = match field {
        "uid" => ("UID", "deleted and then recreated"),
        _ => ("ResourceVersion", "modified"),
    };
    let why = format!(
        "the {name} in the precondition ({wanted}) does not match the {name} in record ({there}). The \
        object might have been {what}"
    );
    conflict(&kind(key, live), &why)
}
