//! What a cache consists of when all is as its resource says: pure.
//!
//! - [`proxy`]: the Deployment of the proxies, and the Services that lead to them;
//! - [`doorman`]: how clients reach it while no proxy is there;
//! - `rights`: what proxies may do with the API;
//! - `nodes`: the Knative Service of each node;
//! - `access`: which Secrets the proxy reads, and what that takes of its configuration;
//! - `secrets`: the Secrets that are made once;
//! - `network`: which pods may talk to each other;
//! - [`part`]: one object, and how it is marked;

pub(crate) mod access;
pub mod doorman;
mod network;
mod nodes;
pub mod part;
pub mod proxy;
mod rights;
pub mod secrets;
mod tiers;

use std::time::Duration;

use infinicache_manifests::{PodLifetime, budget};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::{Resource, ResourceExt, api::DynamicObject};

pub use self::part::CachePart;
pub(crate) use self::tiers::POLICIES;
use self::tiers::TierSettings;
use crate::{
    kinds::Kind,
    names::{Names, ROTATE},
    quantity::MIN_MEMORY,
    resource::{
        Cache,
        access::Policies,
        units::{self, InvalidField, size_at_least},
    },
    settings::OperatorSettings,
};

/// For how long a wake keeps a node.
const IDLE_WINDOW: Duration = Duration::from_secs(60);

// The schema has the same limits, but cannot check them for every spelling.
const MAX_OUTAGE: Duration = Duration::from_hours(1);
const MIN_HIBERNATE_AFTER: Duration = Duration::from_mins(1);
const MIN_PROXY_MEMORY: u64 = 128 << 20;

/// The ClusterRole that operators of version 0.1 bound to the proxies of each cache.
pub const PROXY_ROLE: &str = "infinicache-proxy";

/// What a cache is to consist of.
#[derive(Clone, Debug)]
pub struct Desired<'a> {
    cache: &'a Cache,
    /// How the operator is configured.
    pub settings: &'a OperatorSettings,
    /// What its parts are called.
    pub names: Names,
    owner: OwnerReference,
    /// How long the pod of a node stays that gets no request.
    pub life: PodLifetime,
    /// How long the cache has to be idle for its proxies to go.
    pub hibernate_after: Option<Duration>,
    /// The last request for another secret of proxies and nodes, if there was one.
    pub rotation: Option<&'a str>,
    node_memory: u64,
    proxy_memory: u64,
    tiers: TierSettings,
}

/// Something in a spec that no rule of the schema can say.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Unusable(String);

impl From<InvalidField> for Unusable {
    fn from(error: InvalidField) -> Self {
        Self(error.to_string())
    }
}

fn parse_hibernate_after(value: &str) -> Result<Duration, InvalidField> {
    const FIELD: &str = "idle.hibernateAfter";
    let duration = units::duration(FIELD, value)?;
    if duration < MIN_HIBERNATE_AFTER {
        return Err(InvalidField::new(FIELD, value, "must be at least 1m"));
    }
    Ok(duration)
}

impl<'a> Desired<'a> {
    /// Reads a resource.
    ///
    /// # Errors
    ///
    /// If there can be no such cache.
    pub fn new(cache: &'a Cache, settings: &'a OperatorSettings) -> Result<Self, Unusable> {
        let spec = &cache.spec;
        let outage = units::duration("nodes.surviveOutage", &spec.nodes.survive_outage)?;
        if outage > MAX_OUTAGE {
            let value = &spec.nodes.survive_outage;
            return Err(
                InvalidField::new("nodes.surviveOutage", value, "must be at most 1h").into(),
            );
        }
        let life = PodLifetime::surviving(outage, IDLE_WINDOW)
            .map_err(|error| Unusable(format!("nodes.surviveOutage: {error}")))?;
        for class in spec.classes.iter().flatten() {
            for (name, value, least) in [
                ("disk", &class.disk, 1 << 20),
                ("memory", &class.memory, MIN_MEMORY),
            ] {
                if let Some(value) = value {
                    size_at_least(&format!("classes: {}: {name}", class.name), value, least)?;
                }
            }
        }
        let idle = spec.idle.hibernate_after.as_deref();
        let owner = cache.controller_owner_ref(&());
        let desired = Self {
            cache,
            settings,
            names: Names::of(cache),
            owner: owner.ok_or_else(|| Unusable("it has no uid".into()))?,
            life,
            hibernate_after: idle.map(parse_hibernate_after).transpose()?,
            rotation: cache.annotations().get(ROTATE).map(String::as_str),
            node_memory: size_at_least("nodes.memory", &spec.nodes.memory, MIN_MEMORY)?,
            proxy_memory: size_at_least("proxies.memory", &spec.proxies.memory, MIN_PROXY_MEMORY)?,
            tiers: TierSettings::new(spec)?,
        };
        for class in desired.classes() {
            desired
                .pool(class)
                .check_disk()
                .map_err(|error| Unusable(format!("classes: {error}")))?;
        }
        Ok(desired)
    }

    /// All but the nodes and the Secrets, in the order in which they are needed.
    pub fn around(&self) -> Vec<CachePart> {
        self.around_running(None, None)
    }

    /// Like [`Self::around`], given the live Deployment of the `proxies` and the digest of the store's
    /// Secret.
    pub fn around_running(
        &self,
        proxies: Option<&DynamicObject>,
        store_keys: Option<&str>,
    ) -> Vec<CachePart> {
        // While the Secret is missing, new pods could not start: leave the running ones.
        let store_keys = store_keys.or_else(|| tiers::running_store_keys(proxies?));
        let proxy = self.proxy();
        let mut parts = self.rights();
        parts.extend(self.services(&proxy));
        if self.cache.spec.network.policies == Policies::Managed {
            parts.extend(self.policies());
        }
        parts.extend(["proxy", "node"].map(|component| self.budget(component)));
        parts.push(self.deployment(&proxy, store_keys));
        parts
    }

    /// Over how many nodes one value is spread.
    pub fn width(&self) -> usize {
        self.cache.spec.code.width()
    }

    /// How many nodes may be on their way out at once.
    pub fn batch(&self) -> usize {
        self.cache.spec.code.batch()
    }

    fn part(&self, kind: Kind, document: serde_json::Value) -> CachePart {
        CachePart::new(kind, document, &self.owner)
    }

    fn budget(&self, component: &str) -> CachePart {
        let name = format!("{}-{component}", self.names.cache);
        let (labels, selector) = (self.names.labels(component), self.names.selector(component));
        let document = budget::one_at_a_time(&name, &self.names.namespace, &labels, &selector);
        self.part(Kind::BUDGET, document)
    }
}
