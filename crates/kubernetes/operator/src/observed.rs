//! What there is of a cache in its cluster: facts, out of which all that is decided follows.

pub mod doormen;
pub mod nodes;

use std::collections::BTreeMap;

use infinicache_wire::cache_report::CacheReport;
use k8s_openapi::{apimachinery::pkg::apis::meta::v1::Time, jiff::Timestamp};
use kube::{ResourceExt, api::DynamicObject};
use serde_json::Value;

use self::doormen::Doormen;
use crate::kinds::Kind;

/// What was seen of a cache. There are secrets in it, so it cannot be printed.
#[derive(Clone)]
pub struct Observed {
    /// When that was.
    pub at: Timestamp,
    /// The objects that belong to it, by kind and name.
    pub parts: BTreeMap<(Kind, String), DynamicObject>,
    /// Its pods, without those that have [ended](has_ended).
    pub pods: Vec<PodSeen>,
    /// The revisions of its nodes.
    pub revisions: Vec<DynamicObject>,
    /// Pods that are left of a cache which had its name before, and hold what that held.
    pub left_pods: Vec<DynamicObject>,
    /// Whether there are other objects of such a cache.
    pub has_left_parts: bool,
    /// Why pods of it cannot even be created, as their Deployments tell.
    pub refused_pods: Vec<String>,
    /// Secrets of its user's that pods need, and that are not there.
    pub missing_secrets: Vec<String>,
    /// The password that its user has chosen, if there is one.
    pub own_password: Option<String>,
    /// A digest of the Secret that `store.secretRef` names, if it exists.
    pub store_keys: Option<String>,
    /// Whether the cluster has Knative Services.
    pub has_knative: bool,
    /// What the proxy that leads tells, or another if none does.
    pub report: Option<CacheReport>,
    /// The pod of the one that leads.
    pub leading: Option<String>,
    /// The pod that gave the report.
    pub reporting: Option<String>,
    /// Whether the last status says that the cache has got past its creation.
    pub has_served: bool,
    /// Since when the last status says that it is not ready.
    pub unready_since: Option<Timestamp>,
    /// The doormen, if the cache may need them and they may be looked for.
    pub doormen: Option<Doormen>,
}

/// A pod of a cache.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PodSeen {
    /// Its name.
    pub name: String,
    /// Its address, once it has one.
    pub address: Option<String>,
    /// The node that it is behind; none, if it is a proxy.
    pub node: Option<String>,
    /// Which revision of the node's Service it is of.
    pub revision: String,
    /// Whether it serves.
    pub ready: bool,
    /// Whether its containers have been started.
    pub running: bool,
    /// When it last became ready or unready, or else when it was created.
    pub since: Option<Timestamp>,
    /// Whether it is about to be stopped.
    pub leaving: bool,
    /// Why it does not run: a reason, and what is said of it.
    pub trouble: Option<(String, String)>,
}

impl PodSeen {
    /// Reads a pod.
    pub fn read(pod: &DynamicObject) -> Self {
        let label = |name: &str| pod.labels().get(name).cloned();
        let text = |path: &str| Some(pod.data.pointer(path)?.as_str()?.to_owned());
        Self {
            name: pod.name_any(),
            address: text("/status/podIP").filter(|address| !address.is_empty()),
            node: label("serving.knative.dev/service"),
            revision: label("serving.knative.dev/revision").unwrap_or_default(),
            ready: condition(pod, "Ready").is_some_and(|it| it.is_true()),
            running: pod.data["status"]["phase"] == "Running",
            since: condition(pod, "Ready")
                .and_then(|it| it.since)
                .or(pod.creation_timestamp().map(|Time(time)| time)),
            leaving: pod.metadata.deletion_timestamp.is_some(),
            trouble: trouble(pod),
        }
    }

    /// Whether the scheduler has found no host for it.
    pub fn is_unschedulable(&self) -> bool {
        let trouble = self.trouble.as_ref();
        trouble.is_some_and(|(reason, _)| reason == "Unschedulable")
    }
}

/// Seconds after the end of its grace period from which a pod counts as gone.
const OVERDUE_SECONDS: i64 = 60;

/// Whether a pod is over, although the API may list it for ever: it was evicted, or it was deleted and
/// its host is down.
pub fn has_ended(pod: &DynamicObject, now: Timestamp) -> bool {
    let phase = pod.data["status"]["phase"].as_str();
    let deadline = pod.metadata.deletion_timestamp.as_ref();
    matches!(phase, Some("Failed" | "Succeeded"))
        || deadline.is_some_and(|Time(end)| now.as_second() - end.as_second() > OVERDUE_SECONDS)
}

fn trouble(pod: &DynamicObject) -> Option<(String, String)> {
    let scheduled = condition(pod, "PodScheduled").filter(|it| it.status == "False");
    if let Some(it) = scheduled.filter(|it| it.reason == "Unschedulable") {
        return Some((it.reason.to_owned(), it.message.to_owned()));
    }
    let containers = pod.data.pointer("/status/containerStatuses")?.as_array()?;
    containers.iter().find_map(|container| {
        let waiting = container.pointer("/state/waiting")?;
        let reason = waiting["reason"].as_str()?;
        let is_usual = ["ContainerCreating", "PodInitializing"].contains(&reason);
        let message = waiting["message"].as_str().unwrap_or_default();
        (!is_usual).then(|| (reason.to_owned(), message.to_owned()))
    })
}

/// A condition in the status of an object.
#[derive(Clone, Copy, Debug)]
pub struct Told<'a> {
    /// `True`, `False` or `Unknown`.
    pub status: &'a str,
    /// In one word.
    pub reason: &'a str,
    /// In a sentence.
    pub message: &'a str,
    /// When its status last changed.
    pub since: Option<Timestamp>,
}

impl Told<'_> {
    /// Whether it is so.
    pub fn is_true(&self) -> bool {
        self.status == "True"
    }
}

/// What an object tells about one of its conditions.
pub fn condition<'a>(object: &'a DynamicObject, name: &str) -> Option<Told<'a>> {
    let conditions = object.data.pointer("/status/conditions")?.as_array()?;
    let told = conditions.iter().find(|it| it["type"] == name)?;
    let text = |field: &str| told[field].as_str().unwrap_or_default();
    Some(Told {
        status: text("status"),
        reason: text("reason"),
        message: text("message"),
        since: text("lastTransitionTime").parse().ok(),
    })
}

/// Whether a controller has seen the latest spec of an object.
pub fn is_observed(object: &DynamicObject) -> bool {
    let seen = object.data.pointer("/status/observedGeneration");
    seen.and_then(Value::as_i64) == object.metadata.generation
}

impl Observed {
    /// Whether something is left of a cache that had the name before.
    pub fn has_remains(&self) -> bool {
        self.has_left_parts || !self.left_pods.is_empty()
    }

    /// An object of the cache.
    pub fn part(&self, kind: Kind, name: &str) -> Option<&DynamicObject> {
        self.parts.get(&(kind, name.to_owned()))
    }

    /// Its objects of one kind.
    pub fn of_kind(&self, kind: Kind) -> impl Iterator<Item = &DynamicObject> {
        let parts = self.parts.iter();
        parts
            .filter(move |((it, _), _)| *it == kind)
            .map(|(_, object)| object)
    }

    /// The pods of a node that are there to stay.
    pub fn pods_of<'a>(&'a self, node: &'a str) -> impl Iterator<Item = &'a PodSeen> {
        let pods = self.pods.iter();
        pods.filter(move |pod| pod.node.as_deref() == Some(node))
    }

    /// The pods of proxies.
    pub fn proxies(&self) -> impl Iterator<Item = &PodSeen> {
        self.pods.iter().filter(|pod| pod.node.is_none())
    }

    /// What the proxy tells, if it answers clients: what another says of nodes is not to be relied on.
    pub fn leader(&self) -> Option<&CacheReport> {
        self.report
            .as_ref()
            .filter(|report| report.closed.is_none())
    }

    /// Whether a pod cannot be scheduled, or is refused by a quota or another admission check.
    pub fn lacks_room(&self) -> bool {
        !self.refused_pods.is_empty() || self.pods.iter().any(PodSeen::is_unschedulable)
    }

    /// For how many seconds an object has been there.
    pub fn age(&self, object: &DynamicObject) -> i64 {
        self.seconds_since(object.creation_timestamp().map(|Time(time)| time))
    }

    /// Returns the seconds from `time` until this observation; 0 without a time.
    pub fn seconds_since(&self, time: Option<Timestamp>) -> i64 {
        time.map_or(0, |time| self.at.as_second() - time.as_second())
    }
}
