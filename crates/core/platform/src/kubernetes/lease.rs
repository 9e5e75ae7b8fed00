//! A witness backed by a Kubernetes `Lease`.
//!
//! The holder and renewal time are in the spec, where `kubectl get lease` shows them. The full
//! record is in an annotation. The API's `resourceVersion` check provides compare-and-swap.
//!
//! The operator creates an empty `Lease` before any proxy starts, so that it is deleted with its
//! cache. Writes preserve its owner references and labels.

use std::{io, time::Duration};

use futures_util::future::BoxFuture;
use k8s_openapi::{
    api::coordination::v1::{Lease, LeaseSpec},
    apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta},
    jiff::Timestamp,
};
use kube::{Api, Error, api::PostParams};
use tokio::time;

use crate::witness::{Record, Revision, Witness};

/// The annotation that stores the record.
const ANNOTATION: &str = "infinicache.io/leader";

/// The lease duration. It is long because each renewal is a write to etcd.
const LEASE: Duration = Duration::from_secs(6);

/// The timeout of a read or write. The client's own timeout is sized for watches.
const DEADLINE: Duration = Duration::from_secs(10);

/// The `Lease` of a cache.
#[derive(Clone)]
pub(super) struct LeaseWitness {
    api: Api<Lease>,
    name: String,
}

impl std::fmt::Debug for LeaseWitness {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "Lease {}", self.name)
    }
}

impl LeaseWitness {
    /// Creates a witness for the `Lease` called `name`, which need not exist yet.
    pub(super) fn new(api: Api<Lease>, name: String) -> Self {
        Self { api, name }
    }

    async fn metadata(&self) -> io::Result<Option<ObjectMeta>> {
        let lease = self.api.get_opt(&self.name).await;
        Ok(lease.map_err(io::Error::other)?.map(|it| it.metadata))
    }

    async fn load(&self) -> io::Result<Option<(Record, Revision)>> {
        let Some(metadata) = self.metadata().await? else {
            return Ok(None);
        };
        let Some(text) = written(&metadata) else {
            return Ok(None);
        };
        Ok(Some((serde_json::from_str(text)?, revision(&metadata)?)))
    }

    async fn swap(
        &self,
        expected: Option<Revision>,
        record: Record,
    ) -> io::Result<Option<Revision>> {
        let before = match &expected {
            Some(revision) => Some(serde_json::from_str(&revision.0)?),
            None => self.metadata().await?,
        };
        let is_first = expected.is_none();
        if is_first && before.as_ref().and_then(written).is_some() {
            return Ok(None);
        }
        let params = PostParams::default();
        let changed = match before {
            None => {
                let lease = self.lease_of(ObjectMeta::default(), &record)?;
                self.api.create(&params, &lease).await
            }
            Some(before) => {
                let lease = self.lease_of(before, &record)?;
                self.api.replace(&self.name, &params, &lease).await
            }
        };
        match changed {
            Ok(lease) => revision(&lease.metadata).map(Some),
            // Another API client modified, created or deleted the Lease.
            Err(Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(None),
            Err(error) => Err(io::Error::other(error)),
        }
    }

    fn lease_of(&self, mut metadata: ObjectMeta, record: &Record) -> io::Result<Lease> {
        let renewed = i64::try_from(record.told_ms).unwrap_or(i64::MAX);
        let renewed = Timestamp::from_millisecond(renewed).map_err(io::Error::other)?;
        let annotations = metadata.annotations.get_or_insert_default();
        annotations.insert(ANNOTATION.to_owned(), serde_json::to_string(record)?);
        metadata.name = Some(self.name.clone());
        Ok(Lease {
            metadata,
            spec: Some(LeaseSpec {
                holder_identity: Some(record.run.to_string()),
                // The API requires at least one second.
                lease_duration_seconds: Some((record.lease_ms / 1000).max(1) as i32),
                renew_time: Some(MicroTime(renewed)),
                ..LeaseSpec::default()
            }),
        })
    }
}

/// Returns the serialized record, if a proxy has written one.
fn written(metadata: &ObjectMeta) -> Option<&String> {
    metadata.annotations.as_ref()?.get(ANNOTATION)
}

/// Returns the metadata without the record as a revision, since a replace must resend all of it.
fn revision(metadata: &ObjectMeta) -> io::Result<Revision> {
    let mut kept = metadata.clone();
    kept.managed_fields = None;
    if let Some(annotations) = &mut kept.annotations {
        annotations.remove(ANNOTATION);
    }
    Ok(Revision(serde_json::to_string(&kept)?))
}

impl Witness for LeaseWitness {
    fn read(&self) -> BoxFuture<'_, io::Result<Option<(Record, Revision)>>> {
        Box::pin(async { time::timeout(DEADLINE, self.load()).await? })
    }

    fn compare_and_swap(
        &self,
        expected: Option<Revision>,
        record: Record,
    ) -> BoxFuture<'_, io::Result<Option<Revision>>> {
        Box::pin(async move { time::timeout(DEADLINE, self.swap(expected, record)).await? })
    }

    fn lease(&self) -> Duration {
        LEASE
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use http::{Method, Request, Response};
    use http_body_util::BodyExt;
    use infinicache_wire::RunId;
    use kube::{Client, client::Body};
    use serde_json::{Value, json};
    use tower_test::mock;

    use super::*;
    use crate::witness::Electorate;

    /// Returns a witness backed by a mock API server that stores `object`.
    fn witness(object: &Arc<Mutex<Option<Value>>>) -> LeaseWitness {
        let (service, mut handle) = mock::pair::<Request<Body>, Response<Body>>();
        let object = object.clone();
        tokio::spawn(async move {
            while let Some((request, reply)) = handle.next_request().await {
                let (head, body) = request.into_parts();
                let body = body.collect().await.unwrap().to_bytes();
                let (status, document) = answer(&mut object.lock().unwrap(), &head.method, &body);
                let response = Response::builder().status(status);
                let body = Body::from(document.to_string().into_bytes());
                reply.send_response(response.body(body).unwrap());
            }
        });
        let api = Api::namespaced(Client::new(service, "default"), "acme");
        LeaseWitness::new(api, "media-proxy".into())
    }

    fn answer(object: &mut Option<Value>, method: &Method, body: &[u8]) -> (u16, Value) {
        let refusal = |code: u16| {
            let reason = if code == 404 { "NotFound" } else { "Conflict" };
            let status = json!({ "status": "Failure", "reason": reason, "code": code });
            (code, status)
        };
        let version = |object: &Value| object["metadata"]["resourceVersion"].clone();
        if method == Method::GET {
            return object.clone().map_or(refusal(404), |it| (200, it));
        }
        let mut new: Value = serde_json::from_slice(body).unwrap();
        let next = match object {
            Some(live) if method == Method::PUT && version(live) == version(&new) => {
                version(live).as_str().unwrap().parse::<u64>().unwrap() + 1
            }
            None if method == Method::POST => 1,
            _ => return refusal(409),
        };
        new["metadata"]["resourceVersion"] = json!(next.to_string());
        *object = Some(new.clone());
        (200, new)
    }

    fn record(epoch: u64) -> Record {
        Record {
            epoch,
            run: RunId(1),
            electorate: Electorate::Nobody,
            lease_ms: 6000,
            told_ms: 1,
            backlog: crate::witness::BacklogMark::Empty,
            min_view: infinicache_wire::ViewId { epoch, number: 3 },
        }
    }

    #[tokio::test]
    async fn swap_requires_current_revision() {
        let object = Arc::default();
        let (one, other) = (witness(&object), witness(&object));
        assert!(one.read().await.unwrap().is_none());
        let first = one.compare_and_swap(None, record(1)).await.unwrap();
        assert!(first.is_some());
        let late = other.compare_and_swap(None, record(2)).await.unwrap();
        assert_eq!(late, None);
        let (found, revision) = other.read().await.unwrap().unwrap();
        assert_eq!((found, Some(&revision)), (record(1), first.as_ref()));
        let second = other.compare_and_swap(Some(revision), record(2)).await;
        assert!(second.unwrap().is_some());
        let stale = one.compare_and_swap(first, record(3)).await.unwrap();
        assert_eq!(stale, None);
    }

    #[tokio::test]
    async fn operator_created_lease_keeps_its_metadata() {
        let owners =
            json!([{ "apiVersion": "a/v1", "kind": "Cache", "name": "media", "uid": "7" }]);
        let metadata = json!({
            "name": "media-proxy",
            "resourceVersion": "5",
            "labels": { "a": "b" },
            "annotations": { "c": "d" },
            "ownerReferences": owners,
        });
        let object = Arc::new(Mutex::new(Some(json!({ "metadata": metadata }))));
        let witness = witness(&object);
        assert!(witness.read().await.unwrap().is_none());
        let mut revision = None;
        for epoch in 1..=2 {
            revision = witness
                .compare_and_swap(revision, record(epoch))
                .await
                .unwrap();
            assert!(revision.is_some());
            let lease = object.lock().unwrap().clone().unwrap();
            assert_eq!(lease["metadata"]["ownerReferences"], owners);
            assert_eq!(lease["metadata"]["labels"]["a"], "b");
            assert_eq!(lease["metadata"]["annotations"]["c"], "d");
        }
        assert_eq!(witness.read().await.unwrap().unwrap().0, record(2));
    }
}
