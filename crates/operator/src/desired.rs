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
//! - [`merge`]: what users merge into pods.

mod access;
pub mod doorman;
pub mod merge;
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
use kube::{Resource, ResourceExt};

pub use self::part::CachePart;
pub(crate) use self::tiers::POLICIES;
use crate::{
    kinds::Kind,
    names::{Names, ROTATE},
    quantity,
    resource::{Cache, access::Policies},
    settings::OperatorSettings,
};

/// For how long a wake keeps a node.
const IDLE_WINDOW: Duration = Duration::from_secs(60);

/// The ClusterRole with which proxies look at nodes and pods of their namespace.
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
}

/// Something in a spec that no rule of the schema can say.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Unusable(String);

impl<'a> Desired<'a> {
    /// Reads a resource.
    ///
    /// # Errors
    ///
    /// If there can be no such cache.
    pub fn new(cache: &'a Cache, settings: &'a OperatorSettings) -> Result<Self, Unusable> {
        let spec = &cache.spec;
        let no = |what: &str, text: &str| Unusable(format!("{what}: {text:?} cannot be read"));
        let outage = quantity::duration(&spec.nodes.survive_outage)
            .ok_or_else(|| no("nodes.surviveOutage", &spec.nodes.survive_outage))?;
        let life = PodLifetime::surviving(outage, IDLE_WINDOW)
            .map_err(|error| Unusable(format!("nodes.surviveOutage: {error}")))?;
        let memory = |what, text: &str| quantity::bytes(text).ok_or_else(|| no(what, text));
        let idle = spec.idle.hibernate_after.as_ref();
        let hibernate_after = idle
            .map(|text| quantity::duration(text).ok_or_else(|| no("idle.hibernateAfter", text)));
        let owner = cache.controller_owner_ref(&());
        let desired = Self {
            cache,
            settings,
            names: Names::of(cache),
            owner: owner.ok_or_else(|| Unusable("it has no uid".into()))?,
            life,
            hibernate_after: hibernate_after.transpose()?,
            rotation: cache.annotations().get(ROTATE).map(String::as_str),
            node_memory: memory("nodes.memory", &spec.nodes.memory)?,
            proxy_memory: memory("proxies.memory", &spec.proxies.memory)?,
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
        let proxy = self.proxy();
        let mut parts = self.rights();
        parts.extend(self.services(&proxy));
        if self.cache.spec.network.policies == Policies::Managed {
            parts.extend(self.policies());
        }
        parts.extend(["proxy", "node"].map(|component| self.budget(component)));
        parts.push(self.deployment(&proxy));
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
