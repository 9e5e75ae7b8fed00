//! What the operator and the proxies may do: what they do, and no more. A test sees to it that each
//! right is used, and that none is missing.

use serde_json::{Value, json};

use crate::{desired::doorman::DOOR_LABEL, kinds::Kind};

/// Verbs on one resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    /// The group of the resource.
    pub group: &'static str,
    /// The resource, and what of it: `caches/status`.
    pub resource: String,
    /// What may be done.
    pub verbs: &'static [&'static str],
}

fn rule(kind: Kind, verbs: &'static [&'static str]) -> Rule {
    of_group(kind.group, kind.plural, verbs)
}

fn of_group(group: &'static str, resource: &str, verbs: &'static [&'static str]) -> Rule {
    Rule {
        group,
        resource: resource.into(),
        verbs,
    }
}

/// What the operator may do.
///
/// It reads Secrets by name and never lists them. An account that may create pods in a namespace can
/// read all of its Secrets anyway, and an operator has to create pods.
pub fn operator() -> Vec<Rule> {
    const MADE: &[&str] = &["list", "create", "patch"];
    vec![
        of_group("infinicache.io", "caches", &["get", "list", "watch"]),
        of_group("infinicache.io", "caches/status", &["patch"]),
        rule(Kind::NODE, &["list", "watch", "create", "patch", "delete"]),
        rule(Kind::REVISION, &["list", "delete"]),
        rule(Kind::DEPLOYMENT, &["list", "watch", "create", "patch"]),
        of_group("apps", "deployments/scale", &["patch"]),
        rule(Kind::SERVICE, MADE),
        rule(Kind::SERVICE_ACCOUNT, MADE),
        rule(Kind::POD, &["list", "watch", "patch", "delete"]),
        rule(Kind::SECRET, &["get", "create", "patch"]),
        rule(Kind::ROLE, MADE),
        rule(Kind::ROLE_BINDING, MADE),
        rule(Kind::LEASE, MADE),
        // Only an account that has a right may grant it, and the operator grants these to proxies.
        rule(Kind::LEASE, &["get", "update"]),
        rule(Kind::NODE, &["get"]),
        rule(Kind::POD, &["get"]),
        rule(Kind::SLICE, &["list", "create", "patch", "delete"]),
        rule(Kind::BUDGET, MADE),
        rule(Kind::POLICY, &["list", "create", "patch", "delete"]),
        of_group("events.k8s.io", "events", &["create", "patch"]),
    ]
}

/// What the operator may do in its own namespace: elect a leader. These are separate, because the
/// others may be bound in the namespaces of caches only.
pub fn election() -> Vec<Rule> {
    vec![rule(Kind::LEASE, &["get", "create", "patch"])]
}

/// What the proxies of a cache need from the ClusterRole that an operator of version 0.1 bound to
/// them, until this operator has added it to the cache's own Role.
pub fn proxy() -> Vec<Rule> {
    const LOOK: &[&str] = &["get", "list", "watch"];
    vec![rule(Kind::NODE, LOOK), rule(Kind::POD, LOOK)]
}

/// What a doorman may do: find the caches that may sleep, update their endpoints, and start their
/// proxies. [`door_policy`] limits which endpoints.
pub fn doorman() -> Vec<Rule> {
    vec![
        rule(Kind::SLICE, &["list", "patch"]),
        of_group("apps", "deployments/scale", &["get", "patch"]),
    ]
}

/// What a doorman may do in its own namespace: find out which doormen are alive.
pub fn roster() -> Vec<Rule> {
    vec![
        rule(Kind::POD, &["list"]),
        rule(Kind::LEASE, &["list", "create", "patch"]),
    ]
}

/// Returns an admission policy and its binding that limit the account `name` to the endpoints of
/// slices that lead to the doormen. RBAC cannot select by label, and the right to patch any slice
/// would let it redirect any Service of the cluster.
pub fn door_policy(name: &str, labels: &Value) -> [Value; 2] {
    let document = |kind: &str, spec: Value| {
        json!({
            "apiVersion": "admissionregistration.k8s.io/v1",
            "kind": kind,
            "metadata": { "name": name, "labels": labels },
            "spec": spec,
        })
    };
    // In any namespace: kustomize can move the account, but would not rewrite this text.
    let user = "request.userInfo.username";
    let is_doorman =
        format!("{user}.startsWith('system:serviceaccount:') && {user}.endsWith(':{name}')");
    let is_door =
        format!("has(oldObject.metadata.labels) && '{DOOR_LABEL}' in oldObject.metadata.labels");
    let mut checks = vec![is_door];
    let fields = ["metadata.labels", "metadata.annotations", "ports"];
    checks.extend(fields.map(|field| format!("object.{field} == oldObject.{field}")));
    let message = "a doorman may change only the endpoints of its own EndpointSlices";
    let check = |expression| json!({ "expression": expression, "message": message });
    let policy = json!({
        "failurePolicy": "Fail",
        "matchConstraints": { "resourceRules": [{
            "apiGroups": [Kind::SLICE.group],
            "apiVersions": [Kind::SLICE.version],
            "operations": ["UPDATE"],
            "resources": [Kind::SLICE.plural],
        }] },
        "matchConditions": [{ "name": "doorman", "expression": is_doorman }],
        "validations": checks.into_iter().map(check).collect::<Value>(),
    });
    let binding = json!({ "policyName": name, "validationActions": ["Deny"] });
    [
        document("ValidatingAdmissionPolicy", policy),
        document("ValidatingAdmissionPolicyBinding", binding),
    ]
}

/// A ClusterRole with these rights.
pub fn role(name: &str, rules: &[Rule], labels: &Value) -> Value {
    let rule = |rule: &Rule| {
        json!({
            "apiGroups": [rule.group],
            "resources": [rule.resource],
            "verbs": rule.verbs,
        })
    };
    json!({
        "apiVersion": "rbac.authorization.k8s.io/v1",
        "kind": "ClusterRole",
        "metadata": { "name": name, "labels": labels },
        "rules": rules.iter().map(rule).collect::<Value>(),
    })
}
