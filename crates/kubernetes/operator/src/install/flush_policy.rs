//! Generates the admission policy that makes a foreground deletion wait for unflushed writes.
//!
//! In a foreground deletion the garbage collector deletes a cache's objects at once, whatever finalizers the
//! cache has. Finalizers on the Deployments would not help, because it would delete their pods in the same way.

use serde_json::{Value, json};

use crate::{finalizer::FINALIZER, names::CACHE_LABEL};

const NAME: &str = "infinicache-flush";

/// The garbage collector's user, with and without separate accounts for the controllers.
const COLLECTORS: &str = "['system:serviceaccount:kube-system:generic-garbage-collector', 'system:kube-controller-manager']";

/// Returns the policy and its binding.
pub(super) fn documents(labels: &Value) -> [Value; 2] {
    let is_held = format!(
        "'{FINALIZER}' in params.metadata.?finalizers.orValue([]) \
         && oldObject.metadata.?ownerReferences.orValue([]).exists(owner, owner.uid == params.metadata.uid)"
    );
    let policy = json!({
        // Garbage collection must continue after the CRD has been deleted.
        "failurePolicy": "Ignore",
        "paramKind": { "apiVersion": "infinicache.io/v1alpha1", "kind": "Cache" },
        "matchConstraints": {
            "objectSelector": { "matchExpressions": [{ "key": CACHE_LABEL, "operator": "Exists" }] },
            "resourceRules": [{
                "apiGroups": [
                    "", "apps", "coordination.k8s.io", "networking.k8s.io", "policy",
                    "rbac.authorization.k8s.io", "serving.knative.dev",
                ],
                "apiVersions": ["v1"],
                "operations": ["DELETE"],
                "resources": [
                    "daemonsets", "deployments", "leases", "networkpolicies", "poddisruptionbudgets",
                    "rolebindings", "roles", "secrets", "serviceaccounts", "services",
                ],
            }],
        },
        "matchConditions": [{
            "name": "garbage-collector",
            "expression": format!("request.userInfo.username in {COLLECTORS}"),
        }],
        "validations": [{
            "expression": format!("!({is_held})"),
            "message": "the cache needs this object until its writes are flushed",
        }],
    });
    let binding = json!({
        "policyName": NAME,
        "paramRef": { "selector": {}, "parameterNotFoundAction": "Allow" },
        "validationActions": ["Deny"],
    });
    super::rights::admission_policy(NAME, labels, &policy, &binding)
}
