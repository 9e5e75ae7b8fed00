//! Computes the status of a cache from an observation, without I/O.
//!
//! - [`ready`]: the `Ready` condition;
//! - [`stalled`]: the `Stalled` condition, for problems that need user action;
//! - [`health`]: the `Degraded`, `Full` and `StoreReachable` conditions;
//! - [`hosts`], [`fronts`], [`preloaded`]: `SurvivesHostFailure`, `LocalReads` and `Preloaded`;
//! - [`write_back`], [`links`]: `WriteBack` and `LinksEncrypted`;
//! - [`origins`]: the `OriginsReachable` condition; [`preemption`]: `NodesPreempted`; [`drains`]: `DrainsHeld`;
//! - [`pins`]: the `PinsCached` condition;
//! - [`losses`]: loss totals and the `DataLost` condition;
//! - [`freshness`]: the timestamp of the status;
//! - [`figures`]: frequently changing statistics;
//! - [`view`]: the inputs;
//! - [`conditions`]: adds transition times to conditions.

pub mod conditions;
pub mod drains;
pub mod figures;
pub mod freshness;
pub mod fronts;
pub mod health;
pub mod hosts;
pub mod links;
pub mod losses;
pub mod origins;
pub mod pins;
pub mod preemption;
pub mod preloaded;
pub mod ready;
pub mod stalled;
pub mod view;
pub mod write_back;

use infinicache_wire::NodeClass;

use self::{conditions::Verdict, ready::REMAINS, view::View};
use crate::{
    desired::http::{MIRROR, NamedPort, S3},
    kinds::Kind,
    observed::container_port,
    plan::{hibernation::Sleep, nodes::Work, rotation},
    resource::{
        access::SecretName,
        status::{CacheStatus, ProxyCounts},
    },
    version::Version,
};

impl View<'_> {
    /// Returns the status to write.
    pub fn status(&self) -> CacheStatus {
        let ready = ready::ready(self);
        let reconciling = self.reconciling(&ready);
        let (losses, now) = (losses::losses(self), self.observed.at);
        let lost = losses.as_ref().and_then(|it| losses::verdict(it, now));
        let verdicts: Vec<Verdict> = [Some(ready), reconciling, stalled::stalled(self)]
            .into_iter()
            .chain(health::health(self))
            .chain([lost, health::store(self), self.update()])
            .chain([
                Some(hosts::survives_host(self)),
                fronts::local_reads(self),
                preloaded::preloaded(self),
                origins::origins_reachable(self),
                pins::pins_cached(self),
                preemption::nodes_preempted(self),
                drains::drains_held(self),
                write_back::write_back(self),
                links::links_encrypted(self),
            ])
            .flatten()
            .collect();
        let before = self.cache.status.clone().unwrap_or_default();
        let generation = self.cache.metadata.generation;
        let names = &self.desired.names;
        let has_http = self
            .desired
            .http_ports()
            .into_iter()
            .any(|port| self.serves(port));
        let service = self.observed.part(Kind::SERVICE, &names.cache);
        let address = service.and_then(|it| it.data["spec"]["clusterIP"].as_str());
        let host_endpoint = address.and_then(|it| self.desired.url_at(it, MIRROR));
        let nodes = self.observed.nodes(names);
        let pools = self
            .desired
            .classes()
            .map(|class| self.desired.pool(class).nodes);
        let status = CacheStatus {
            observed_generation: generation,
            observed_at: before.observed_at.clone(),
            conditions: conditions::conditions(&before.conditions, verdicts, generation, now),
            endpoint: Some(names.endpoint()),
            binding: Some(SecretName {
                name: names.cache.clone(),
            }),
            s3_endpoint: self.desired.url(S3).filter(|_| self.serves(S3)),
            mirror_endpoint: self.desired.url(MIRROR).filter(|_| self.serves(MIRROR)),
            mirror_host_endpoint: host_endpoint.filter(|_| self.serves(MIRROR)),
            client_environment: has_http.then(|| SecretName {
                name: names.client_environment(),
            }),
            version: Some(self.running().to_owned()),
            nodes: Some(figures::nodes(self, NodeClass::Memory)),
            sizes: before.sizes.clone(),
            storage: self.storage.clone(),
            max_nodes: Some(self.cache.spec.nodes.max),
            total_max_nodes: Some(pools.sum::<usize>() as i32),
            total_awake: Some(nodes.iter().filter(|node| node.is_awake()).count() as i32),
            last_move: before.last_move.clone(),
            losses,
            proxies: Some(self.proxies()),
            fronts: fronts::counts(self),
            figures: figures::figures(self),
        };
        let status = match self.sleep {
            // The cache shows these statistics while it hibernates, so they must be current.
            Sleep::Drowsy => figures::current(status, &before),
            Sleep::Awake | Sleep::Asleep => figures::throttled(status, &before, now),
        };
        freshness::stamped(status, &before, now)
    }

    /// Returns whether the proxies have a port of the spec. Those of another version keep the buckets
    /// and mirrors that they had, but get no new ones.
    fn serves(&self, (name, _): NamedPort) -> bool {
        let proxies = self.observed.proxy_deployment(&self.desired.names);
        let pod = proxies.map(|live| &live.data["spec"]["template"]["spec"]);
        self.version.is_rendered() || pod.is_some_and(|pod| container_port(pod, name).is_some())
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

    /// Returns the `Reconciling` condition. Following kstatus, it is absent when there is no work.
    fn reconciling(&self, ready: &Verdict) -> Option<Verdict> {
        let (reason, message) = match self.work {
            _ if self.cache.metadata.deletion_timestamp.is_some() => (
                "Flushing",
                "the deletion waits for unflushed writes, for at most spec.flushTimeout".into(),
            ),
            _ if ready.reason == "Creating" => ("Creating", ready.message.clone()),
            _ if self.observed.has_leftovers() => ("Creating", REMAINS.into()),
            None if rotation::started_at(self.desired, self.observed).is_some() => (
                "RotatingSecret",
                "the pool secret was rotated; the previous one is accepted for 10 minutes".into(),
            ),
            None if self.has_old_proxies() => {
                ("Upgrading", "the proxies are being replaced".into())
            }
            None => return None,
            Some(Work::Growing { defined, max }) => (
                "Growing",
                format!("scaling up to {defined} of at most {max} nodes"),
            ),
            Some(Work::Upgrading { done, of }) => {
                ("Upgrading", format!("{done} of {of} nodes are up to date"))
            }
            Some(Work::Shrinking { superfluous }) => (
                "Shrinking",
                format!("draining and deleting {superfluous} surplus nodes"),
            ),
        };
        Some(Verdict::yes("Reconciling", reason, message))
    }

    fn update(&self) -> Option<Verdict> {
        let Version::Kept { running, available } = self.version else {
            return None;
        };
        let message =
            format!("version {running} is running; set spec.version to {available} to upgrade");
        Some(Verdict::yes("UpdateAvailable", "OperatorNewer", message))
    }
}
