//! The specs with which a random run starts, and its good and bad edits.

use std::collections::BTreeSet;

use fastrand::Rng;
use infinicache_operator::resource::nodes::Runtime;
use serde_json::{Value, json};

use super::content::Promise;

/// The name to which an edit changes the bucket `jobs`.
pub(super) const RENAMED_JOBS: &str = "tasks";

fn checkpoints() -> Value {
    json!({
        "name": "ckpt",
        "origin": "s3://ckpt",
        "originCredentialsSecretRef": { "name": "keys", "key": "credentials" },
        "writeBack": {},
    })
}

fn jobs() -> Value {
    json!({ "name": "jobs", "quota": "256Mi", "evict": "never" })
}

fn pick<const N: usize>(rng: &mut Rng, values: [Value; N]) -> Value {
    rng.choice(values).unwrap()
}

pub(super) fn first_spec(rng: &mut Rng, runtime: Runtime) -> Value {
    let mut spec = pick(
        rng,
        [
            json!({ "capacity": "1Gi" }),
            json!({ "nodes": { "max": 6, "memory": "512Mi" } }),
        ],
    );
    spec["nodes"]["runtime"] = json!(runtime);
    spec["code"] = json!({ "data": 2, "parity": rng.u8(1..=2) });
    spec["buckets"] = json!([checkpoints(), jobs()]);
    spec
}

pub(super) fn promise(rng: &mut Rng) -> Promise {
    let promises = [
        Promise::Unflushed("ckpt"),
        Promise::Unflushed("ckpt"),
        Promise::Unflushed("saves"),
        Promise::Pinned,
        Promise::NeverEvicted("jobs"),
        Promise::NeverEvicted(RENAMED_JOBS),
    ];
    rng.choice(promises).unwrap()
}

/// Returns the start of the paths that most edits of a run change.
///
/// If each run drew from all fields alike, an edit that stalls would mostly hide the others.
pub(super) fn focus(rng: &mut Rng) -> &'static str {
    let starts = [
        "/capacity",
        "/capacity",
        "/nodes/m",
        "/nodes/m",
        "/access/encryptLinks",
        "/buckets",
        "/images",
        "/code",
        "/",
        "/",
    ];
    rng.choice(starts).unwrap()
}

/// Returns a merge patch for one field.
pub(super) fn edit(rng: &mut Rng, focus: &str) -> Value {
    let secret = |name| json!({ "secretRef": { "name": name } });
    let annotated = json!({ "metadata": { "annotations": { "edit": rng.u8(..3).to_string() } } });
    let fields = [
        (
            "/capacity",
            json!([null, "64Mi", "256Mi", "600Mi", "2Gi", "10Ti"]),
        ),
        ("/capacity", json!(["64Mi", "256Mi"])),
        ("/nodes/max", json!([null, 3, 4, 5, 8])),
        (
            "/nodes/memory",
            json!([null, "64Mi", "128Mi", "256Mi", "1Gi", "100Gi"]),
        ),
        ("/nodes/min", json!([0, 2, 4])),
        ("/nodes/cpu", json!([null, "10m"])),
        ("/nodes/surviveOutage", json!([null, "0s", "1h"])),
        ("/nodes/podTemplate", json!([null, annotated])),
        ("/code/data", json!([1, 2, 3])),
        ("/code/parity", json!([1, 2, 3])),
        ("/code/survive", json!([null, "Host", "Nodes"])),
        (
            "/classes",
            json!([null, [{ "name": "disk", "max": 4, "disk": "1Gi" }]]),
        ),
        ("/images/node", json!([null, "node:2", "missing:1"])),
        ("/images/proxy", json!([null, "proxy:2", "missing:1"])),
        (
            "/images/pullSecrets",
            json!([null, [{ "name": "keys" }], [{ "name": "absent" }]]),
        ),
        ("/version", json!([null, "1.0", "9.9"])),
        ("/proxies/replicas", json!([1, 2, 3])),
        ("/proxies/memory", json!([null, "256Mi", "100Gi"])),
        ("/proxies/podTemplate", json!([null, annotated])),
        ("/fronts", json!([null, {}, { "memory": "100Gi" }])),
        ("/zone", json!([null, "east"])),
        ("/access/encryptLinks", json!([true, true, false])),
        (
            "/access/tls",
            json!([null, secret("keys"), secret("absent")]),
        ),
        (
            "/access/passwordSecretRef",
            json!([null, { "name": "keys", "key": "credentials" }, { "name": "keys" }]),
        ),
        ("/access/createBuckets", json!([null, true])),
        ("/service/annotations", json!([null, { "a": "b" }])),
        ("/network/policies", json!(["Managed", "None"])),
        (
            "/store",
            json!([null, { "url": "s3://store" }, { "url": "s3://other", "secretRef": { "name": "absent" } }]),
        ),
        (
            "/policies",
            json!([null, [{ "prefix": "a/", "ttl": "1h" }]]),
        ),
        ("/mirrors", json!([null, [{ "type": "HuggingFace" }]])),
        (
            "/preload",
            json!([null, [{ "source": "ckpt/a/", "pin": true }]]),
        ),
        ("/flushTimeout", json!([null, "0s"])),
        ("/idle/hibernateAfter", json!([null, "1m"])),
        ("/buckets", json!([buckets(rng)])),
        ("/buckets", json!([buckets(rng)])),
    ];
    let start = if rng.bool() { focus } else { "/" };
    let fields = Vec::from_iter(fields.iter().filter(|(path, _)| path.starts_with(start)));
    let (path, values) = rng.choice(fields).unwrap();
    let value = rng.choice(values.as_array().unwrap()).unwrap().clone();
    let names = path.rsplit('/').filter(|name| !name.is_empty());
    names.fold(value, |value, name| json!({ name: value }))
}

/// Returns the first buckets, each of which may be changed, renamed or removed.
fn buckets(rng: &mut Rng) -> Value {
    let mut buckets = [checkpoints(), jobs()];
    let patches = [
        pick(
            rng,
            [
                json!({}),
                Value::Null,
                json!({ "name": "saves" }),
                json!({ "writeBack": null, "writeThrough": true }),
                json!({ "writeBack": { "survive": "Nodes" } }),
                json!({ "writeBack": null, "origin": null, "originCredentialsSecretRef": null }),
                json!({ "originCredentialsSecretRef": { "key": "credential" } }),
            ],
        ),
        pick(
            rng,
            [
                json!({}),
                json!({}),
                Value::Null,
                json!({ "name": RENAMED_JOBS }),
                json!({ "quota": "1Mi" }),
            ],
        ),
    ];
    for (bucket, patch) in buckets.iter_mut().zip(&patches) {
        json_patch::merge(bucket, patch);
    }
    buckets.into_iter().filter(Value::is_object).collect()
}

/// Returns the paths of the fields in which two specs differ, to a depth of two.
pub(super) fn changed(before: &Value, after: &Value) -> Vec<String> {
    let names = |before: &Value, after: &Value| {
        let all = [before, after]
            .into_iter()
            .filter_map(Value::as_object)
            .flatten();
        let different = all.filter(|(name, _)| before[name] != after[name]);
        BTreeSet::from_iter(different.map(|(name, _)| name.clone()))
    };
    let paths = |section: String| {
        let fields = names(&before[&section], &after[&section]);
        if fields.is_empty() {
            return vec![section];
        }
        Vec::from_iter(fields.iter().map(|field| format!("{section}.{field}")))
    };
    names(before, after).into_iter().flat_map(paths).collect()
}
