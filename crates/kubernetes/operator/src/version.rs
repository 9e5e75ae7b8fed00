//! Which version of infinicache a cache is of.
//!
//! A newer operator leaves the pods of a cache alone until the cache asks for its version: an upgrade
//! of the operator restarts nothing.

use kube::ResourceExt;

use crate::{
    desired::proxy::VERSION, kinds::Kind, names::Names, observed::Observed, resource::Cache,
};

/// What is to run, as far as this operator can make it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Version {
    /// The operator's own.
    Own(String),
    /// What runs is of another one, and stays as it is.
    Kept {
        /// What runs.
        running: String,
        /// What the operator could make of it.
        available: String,
    },
    /// The cache asks for one that this operator does not know.
    Unknown {
        /// What is asked for.
        wanted: String,
        /// What the operator knows.
        available: String,
    },
}

impl Version {
    /// The version of a cache, by an operator that can make `own`.
    pub fn of(cache: &Cache, observed: &Observed, own: &str) -> Self {
        let proxy = observed.part(Kind::DEPLOYMENT, &Names::of(cache).proxy());
        // Not from the status: a backup does not bring that back.
        let running = proxy.and_then(|proxy| proxy.labels().get(VERSION));
        let wanted = cache.spec.version.as_ref().or(running);
        match wanted {
            None => Self::Own(own.into()),
            Some(wanted) if wanted == own => Self::Own(own.into()),
            Some(wanted) if Some(wanted) == running => Self::Kept {
                running: wanted.clone(),
                available: own.into(),
            },
            Some(wanted) => Self::Unknown {
                wanted: wanted.clone(),
                available: own.into(),
            },
        }
    }

    /// Whether the operator may say what pods look like.
    pub fn is_rendered(&self) -> bool {
        matches!(self, Self::Own(_))
    }
}
