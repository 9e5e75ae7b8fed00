//! A namespace is an organisation. One that is made for it keeps to itself: other namespaces reach
//! none of its pods, and it may have a quota.

use kube::{
    Api, Client, Error,
    api::{ApiResource, DynamicObject, PostParams},
};
use serde_json::{Value, json};

use super::quota::Quota;
use crate::kinds::Kind;

/// Makes the namespace of an organisation, unless it is there; whether it was made.
///
/// One that is there is left as it is: it has an owner already.
///
/// # Errors
///
/// If the API refuses any of it.
pub async fn found(client: &Client, name: &str, quota: Option<Quota>) -> Result<bool, Error> {
    let namespaces = ApiResource {
        group: String::new(),
        version: "v1".into(),
        api_version: "v1".into(),
        kind: "Namespace".into(),
        plural: "namespaces".into(),
    };
    let namespaces: Api<DynamicObject> = Api::all_with(client.clone(), &namespaces);
    match namespaces
        .create(&PostParams::default(), &object(namespace(name)))
        .await
    {
        Ok(_) => {}
        Err(Error::Api(status)) if status.code == 409 => return Ok(false),
        Err(error) => return Err(error),
    }
    let quotas = Kind {
        group: "",
        version: "v1",
        kind: "ResourceQuota",
        plural: "resourcequotas",
    };
    let policy = (Kind::POLICY, own_pods_only());
    let quota = quota.map(|quota| (quotas, quota.document()));
    for (kind, document) in [policy].into_iter().chain(quota) {
        let api = kind.api(client, name);
        api.create(&PostParams::default(), &object(document))
            .await?;
    }
    Ok(true)
}

fn object(document: Value) -> DynamicObject {
    serde_json::from_value(document).expect("a document of ours is an object")
}

/// Pods in it may do no more to their hosts than those of a cache have to.
fn namespace(name: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Namespace",
        "metadata": {
            "name": name,
            "labels": {
                "app.kubernetes.io/managed-by": "infinicache",
                "pod-security.kubernetes.io/enforce": "restricted",
            },
        },
    })
}

/// Only pods of the namespace reach its pods, but for what the policies of a cache let in beside them.
fn own_pods_only() -> Value {
    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": { "name": "own-pods-only" },
        "spec": {
            "podSelector": {},
            "policyTypes": ["Ingress"],
            "ingress": [{ "from": [{ "podSelector": {} }] }],
        },
    })
}
