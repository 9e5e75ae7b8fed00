//! One change of the cluster, which holds only for what was seen.

use std::fmt;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;
use kube::{ResourceExt, api::DynamicObject};

use crate::{
    desired::{CachePart, part::Difference},
    kinds::Kind,
    names::MANAGER,
    observed::Observed,
};

/// One change of the cluster.
#[derive(Clone, Debug, PartialEq)]
pub enum PlanStep {
    /// An object that is missing is made.
    Create(CachePart),
    /// An object of the cache, with this uid, is made what it is to be.
    Apply(CachePart, String),
    /// The fields that an object was made with count as applied from now on. To an API server the
    /// maker of an object and the one that applies it are two managers, though they have one name: a
    /// field would stay for the first when the second drops it.
    Own(SeenObject, Vec<ManagedFieldsEntry>),
    /// A Deployment gets as many pods as it is to have.
    Scale {
        /// Its name.
        name: String,
        /// How many.
        replicas: u32,
        /// What it was when that was decided.
        resource_version: String,
    },
    /// A node leaves the pool. It loses the label by which its proxy finds it: so the proxy empties
    /// it, and does not wake it any more. Nothing restarts for that.
    Unlist(SeenObject),
    /// The secret that proxies and nodes share changes.
    Rekey(SeenObject, PoolKeys),
    /// An object goes.
    Delete(SeenObject),
}

/// How the secret that proxies and nodes share changes.
#[derive(Clone, PartialEq, Eq)]
pub enum PoolKeys {
    /// There is a new one, and the one before is accepted beside it.
    Begin {
        /// The new one.
        current: String,
        /// The one before.
        previous: String,
        /// What is noted of it.
        note: String,
    },
    /// The one before is accepted no longer.
    End,
}

impl fmt::Debug for PoolKeys {
    /// Without the secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Begin { .. } => "Begin",
            Self::End => "End",
        })
    }
}

/// An object, which is touched only if it is still what it was when that was decided.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeenObject {
    /// Its kind.
    pub kind: Kind,
    /// Its name.
    pub name: String,
    /// Its uid.
    pub uid: String,
    /// Its version.
    pub resource_version: String,
}

impl SeenObject {
    /// An object as it was seen.
    pub(super) fn of(kind: Kind, object: &DynamicObject) -> Self {
        Self {
            kind,
            name: object.name_any(),
            uid: object.uid().unwrap_or_default(),
            resource_version: object.resource_version().unwrap_or_default(),
        }
    }
}

/// The step that makes one object what it is to be.
pub(super) fn toward(part: CachePart, observed: &Observed) -> Option<PlanStep> {
    let Some(live) = observed.part(part.kind, &part.name()) else {
        return Some(PlanStep::Create(part));
    };
    if live.metadata.deletion_timestamp.is_some() {
        // It is made anew once it is gone.
        return None;
    }
    if let Some(owned) = own(part.kind, live) {
        return Some(owned);
    }
    let is_done = part.difference(live) == Difference::None;
    (!is_done).then(|| PlanStep::Apply(part, live.uid().unwrap_or_default()))
}

/// The step by which the fields that an object was made with count as applied, if they do not yet.
pub(super) fn own(kind: Kind, live: &DynamicObject) -> Option<PlanStep> {
    let mut fields = live.managed_fields().to_vec();
    let mut made = fields.iter_mut().filter(|entry| {
        let is_ours = entry.manager.as_deref() == Some(MANAGER);
        is_ours && entry.operation.as_deref() == Some("Update") && entry.subresource.is_none()
    });
    made.next()?.operation = Some("Apply".into());
    Some(PlanStep::Own(SeenObject::of(kind, live), fields))
}
