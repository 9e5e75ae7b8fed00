//! The cluster state that the doctor collects.

use std::collections::BTreeMap;

use infinicache_wire::cache_report::CacheReport;
use kube::api::DynamicObject;
use serde_json::Value;

/// The result of fetching an object.
pub type Fetched<T> = Result<T, FetchError>;

/// The reason why an object could not be fetched.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FetchError {
    /// The object does not exist.
    #[error("does not exist")]
    Missing,
    /// The caller is not allowed to read the object.
    #[error("no permission to check")]
    Forbidden,
    /// The request failed.
    #[error("API request failed: {0}")]
    Failed(String),
}

/// The result of waking a node without the secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WakeOutcome {
    /// The node requires authentication, as it should.
    RequiresAuth,
    /// An unexpected response: its status and the start of its body.
    Answered(u16, String),
    /// There was no response, for this reason.
    Unreachable(String),
    /// The wake was skipped, for this reason.
    NotTried(&'static str),
}

/// The input of the checks.
#[derive(Clone, Debug)]
pub struct Facts {
    /// The namespace of the pool.
    pub namespace: String,
    /// The name of the Secret.
    pub secret_name: String,
    /// The version of the API server, such as `v1.32.1`.
    pub kubernetes: Fetched<String>,
    /// The Deployments of Knative Serving.
    pub serving: Fetched<Vec<DynamicObject>>,
    /// The Deployments in `kourier-system`.
    pub kourier: Fetched<Vec<DynamicObject>>,
    /// ConfigMaps of Knative Serving, by name.
    pub settings: BTreeMap<&'static str, Fetched<DynamicObject>>,
    /// Each permission that the proxy needs, and whether it is granted.
    pub rights: Vec<(String, Fetched<bool>)>,
    /// The Secret of the pool.
    pub secret: Fetched<DynamicObject>,
    /// The network policies of the namespace.
    pub policies: Fetched<Vec<DynamicObject>>,
    /// The proxy's Deployment.
    pub proxy: Fetched<DynamicObject>,
    /// The proxy's ConfigMap.
    pub configuration: Fetched<DynamicObject>,
    /// The Service that nodes connect to.
    pub node_service: Fetched<DynamicObject>,
    /// The nodes' Knative Services.
    pub nodes: Fetched<Vec<DynamicObject>>,
    /// The pods of the nodes and the proxy.
    pub pods: Fetched<Vec<DynamicObject>>,
    /// The warning events about pods in the namespace.
    pub events: Fetched<Vec<DynamicObject>>,
    /// The result of waking each node that has a URL, by node name.
    pub wakes: BTreeMap<String, WakeOutcome>,
    /// The leader's report.
    pub report: Fetched<CacheReport>,
    /// The caches that an operator manages, if the proxy's Deployment does not exist.
    pub caches: Vec<DynamicObject>,
}

/// Returns the string, number or boolean at the JSON pointer `path`, as text.
pub(super) fn text_at(object: &DynamicObject, path: &str) -> Option<String> {
    match object.data.pointer(path)? {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Bool(switch) => Some(switch.to_string()),
        _ => None,
    }
}

/// The status of a Kubernetes condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    /// The condition holds.
    True,
    /// The condition does not hold, for this reason.
    False(String),
    /// The status is not known yet. Contains the reason, which may be empty.
    Unknown(String),
}

/// Returns the status of the condition `name`. A missing condition is `Unknown`.
///
/// If the condition has no reason, that of another unmet condition is used, because an aggregate
/// condition such as `Ready` depends on the others.
pub(super) fn condition(object: &DynamicObject, name: &str) -> Condition {
    let conditions = conditions(object);
    let Some(found) = conditions.iter().find(|it| it["type"] == name) else {
        return Condition::Unknown("no controller has reconciled it yet".into());
    };
    if found["status"] == "True" {
        return Condition::True;
    }
    let others = conditions.iter().filter(|it| it["status"] != "True");
    let whys = [found].into_iter().chain(others).map(why);
    let why = whys.into_iter().find(|why| !why.is_empty());
    let why = why.unwrap_or_default();
    if found["status"] == "False" {
        Condition::False(why)
    } else {
        Condition::Unknown(why)
    }
}

/// Returns the reason and message of the failure condition `name`, if it is true.
pub(super) fn failure(object: &DynamicObject, name: &str) -> Option<String> {
    let failed = |it: &&Value| it["type"] == name && it["status"] == "True";
    conditions(object).iter().find(failed).map(why)
}

fn conditions(object: &DynamicObject) -> &[Value] {
    let conditions = object.data.pointer("/status/conditions");
    let conditions = conditions.and_then(Value::as_array);
    conditions.map(Vec::as_slice).unwrap_or_default()
}

/// Returns the reason and message of a condition, truncated to 200 characters.
fn why(condition: &Value) -> String {
    let part = |name: &str| condition[name].as_str().unwrap_or_default();
    let text = format!("{} {}", part("reason"), part("message"));
    text.trim().chars().take(200).collect()
}
