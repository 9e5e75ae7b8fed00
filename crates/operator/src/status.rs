//! What the operator tells of a cache, out of what it saw: pure.
//!
//! - [`ready`]: whether clients are served;
//! - [`stalled`]: what the user has to do something about;
//! - [`health`]: whether values are whole, and have room;
//! - [`figures`]: what changes all the time;
//! - [`view`]: all that a status is made of;
//! - [`conditions`]: verdicts become conditions, with the time of their last change.

pub mod conditions;
pub mod figures;
pub mod health;
pub mod ready;
pub mod stalled;
pub mod view;

use self::{conditions::Verdict, ready::REMAINS, view::View};
use crate::{
    kinds::Kind,
    names::is_in_pool,
    plan::{hibernation::Sleep, nodes::Work, rotation},
    resource::{
        access::SecretName,
        status::{CacheStatus, NodeCounts, ProxyCounts},
    },
    version::Version,
};

impl View<'_> {
    /// What to tell.
    pub fn status(&self) -> CacheStatus {
        let ready = ready::ready(self);
        let reconciling = self.reconciling(&ready);
        let told: Vec<Verdict> = [Some(ready), reconciling, stalled::stalled(self)]
            .into_iter()
            .chain(health::health(self))
            .chain([health::store(self), self.update()])
            .flatten()
            .collect();
        let before = self.cache.status.clone().unwrap_or_default();
        let generation = self.cache.metadata.generation;
        let names = &self.desired.names;
        let status = CacheStatus {
            observed_generation: generation,
            conditions: conditions::conditions(
                &before.conditions,
                told,
                generation,
                self.observed.at,
            ),
            endpoint: Some(names.endpoint()),
            binding: Some(SecretName {
                name: names.cache.clone(),
            }),
            version: Some(self.running().to_owned()),
            nodes: Some(self.nodes()),
            proxies: Some(self.proxies()),
            figures: figures::figures(self),
        };
        figures::settled(status, &before, self.observed.at)
    }

    fn running(&self) -> &str {
        match self.version {
            Version::Own(running) | Version::Kept { running, .. } => running,
            Version::Unknown { wanted, .. } => wanted,
        }
    }

    fn proxies(&self) -> ProxyCounts {
        ProxyCounts {
            replicas: match self.sleep {
                Sleep::Asleep => 0,
                _ => self.desired.replicas() as i32,
            },
            ready: self.observed.proxies().filter(|pod| pod.ready).count() as i32,
            leader: self.observed.leading.clone(),
        }
    }

    fn nodes(&self) -> NodeCounts {
        let (mut defined, mut draining, mut awake) = (0, 0, 0);
        for node in self.observed.of_kind(Kind::NODE) {
            if is_in_pool(node.metadata.labels.as_ref().unwrap_or(&Default::default())) {
                defined += 1;
            } else {
                draining += 1;
            }
            let name = node.metadata.name.as_deref().unwrap_or_default();
            awake += i32::from(self.observed.pods_of(name).any(|pod| !pod.leaving));
        }
        NodeCounts {
            defined,
            awake,
            draining,
        }
    }

    /// What is under way; there is no such condition while nothing is, as kstatus has it.
    fn reconciling(&self, ready: &Verdict) -> Option<Verdict> {
        let (reason, message) = match self.work {
            _ if ready.reason == "Creating" => ("Creating", ready.message.clone()),
            _ if self.observed.has_remains() => ("Creating", REMAINS.into()),
            None if rotation::began(self.desired, self.observed).is_some() => (
                "RotatingSecret",
                "the secret of proxies and nodes is new: the one before is accepted for ten minutes"
                    .into(),
            ),
            None => return None,
            Some(Work::Growing { defined, max }) => (
                "Growing",
                format!("{defined} of at most {max} nodes are made"),
            ),
            Some(Work::Upgrading { done, of }) => (
                "Upgrading",
                format!("{done} of {of} nodes are as the spec says"),
            ),
            Some(Work::Shrinking { superfluous }) => (
                "Shrinking",
                format!("{superfluous} nodes are too many: they are emptied, then deleted"),
            ),
        };
        Some(Verdict::so("Reconciling", reason, message))
    }

    fn update(&self) -> Option<Verdict> {
        let Version::Kept { running, available } = self.version else {
            return None;
        };
        let message = format!(
            "{running} runs, and stays as it is: set spec.version to {available}, which this operator makes"
        );
        Some(Verdict::so("UpdateAvailable", "OperatorNewer", message))
    }
}
