//! What the operator tells of a cache, out of what it saw: pure.
//!
//! - [`ready`]: whether clients are served;
//! - [`stalled`]: what the user has to do something about;
//! - [`health`]: whether values are whole, and have room;
//! - [`losses`]: which values were lost;
//! - [`freshness`]: how old the status is;
//! - [`figures`]: what changes all the time;
//! - [`view`]: all that a status is made of;
//! - [`conditions`]: verdicts become conditions, with the time of their last change.

pub mod conditions;
pub mod figures;
pub mod freshness;
pub mod health;
pub mod losses;
pub mod ready;
pub mod stalled;
pub mod view;

use infinicache_wire::NodeClass;

use self::{conditions::Verdict, ready::REMAINS, view::View};
use crate::{
    plan::{hibernation::Sleep, nodes::Work, rotation},
    resource::{
        access::SecretName,
        status::{CacheStatus, ProxyCounts},
    },
    version::Version,
};

impl View<'_> {
    /// What to tell.
    pub fn status(&self) -> CacheStatus {
        let ready = ready::ready(self);
        let reconciling = self.reconciling(&ready);
        let (losses, now) = (losses::losses(self), self.observed.at);
        let lost = losses.as_ref().and_then(|it| losses::verdict(it, now));
        let told: Vec<Verdict> = [Some(ready), reconciling, stalled::stalled(self)]
            .into_iter()
            .chain(health::health(self))
            .chain([lost, health::store(self), self.update()])
            .flatten()
            .collect();
        let before = self.cache.status.clone().unwrap_or_default();
        let generation = self.cache.metadata.generation;
        let names = &self.desired.names;
        let status = CacheStatus {
            observed_generation: generation,
            observed_at: before.observed_at.clone(),
            conditions: conditions::conditions(&before.conditions, told, generation, now),
            endpoint: Some(names.endpoint()),
            binding: Some(SecretName {
                name: names.cache.clone(),
            }),
            version: Some(self.running().to_owned()),
            nodes: Some(figures::nodes(self, NodeClass::Memory)),
            losses,
            proxies: Some(self.proxies()),
            figures: figures::figures(self),
        };
        let status = match self.sleep {
            // These are the figures that the cache shows for as long as it hibernates.
            Sleep::Drowsy => figures::current(status, &before),
            Sleep::Awake | Sleep::Asleep => figures::settled(status, &before, now),
        };
        freshness::stamped(status, &before, now)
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
