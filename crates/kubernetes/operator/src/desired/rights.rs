//! What proxies may do with the API: look at nodes and pods, and say which one of them leads.
//!
//! All of it is in a Role that belongs to the cache, so that it outlives the operator's installation.

use serde_json::{Value, json};

use super::{CachePart, Desired};
use crate::kinds::Kind;

const GROUP: &str = "rbac.authorization.k8s.io";

impl Desired<'_> {
    /// The account of proxies, what it may do, and the Lease that says which proxy leads while no node is
    /// awake. That is made here, so that it goes with the cache: one that was left would begin with a
    /// wrong idea.
    pub(super) fn rights(&self) -> Vec<CachePart> {
        let (name, role) = (self.names.proxy(), self.names.leader());
        let account = json!({
            "metadata": metadata(self, &name),
            // The pods of proxies ask for its token; no other gets one.
            "automountServiceAccountToken": false,
        });
        let watch = |kind: Kind| {
            json!({
                "apiGroups": [kind.group],
                "resources": [kind.plural],
                "verbs": ["get", "list", "watch"],
            })
        };
        let lease = json!({
            "apiGroups": [Kind::LEASE.group],
            "resources": [Kind::LEASE.plural],
            "resourceNames": [name],
            "verbs": ["get", "update"],
        });
        let rules = json!([lease, watch(Kind::NODE), watch(Kind::POD)]);
        vec![
            self.part(Kind::SERVICE_ACCOUNT, account),
            self.part(Kind::LEASE, json!({ "metadata": metadata(self, &name) })),
            self.part(
                Kind::ROLE,
                json!({ "metadata": metadata(self, &role), "rules": rules }),
            ),
            binding(self, &role),
        ]
    }
}

/// What gives a role to the proxies of a cache.
fn binding(it: &Desired<'_>, role: &str) -> CachePart {
    let document = json!({
        "metadata": metadata(it, role),
        "roleRef": { "apiGroup": GROUP, "kind": "Role", "name": role },
        "subjects": [{
            "kind": "ServiceAccount",
            "name": it.names.proxy(),
            "namespace": it.names.namespace,
        }],
    });
    it.part(Kind::ROLE_BINDING, document)
}

fn metadata(it: &Desired<'_>, name: &str) -> Value {
    json!({
        "name": name,
        "namespace": it.names.namespace,
        "labels": it.names.labels("proxy"),
    })
}
