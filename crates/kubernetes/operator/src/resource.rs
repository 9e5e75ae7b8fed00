//! The `Cache` resource: what its user writes, and what the operator answers.
//!
//! - [`nodes`], [`proxies`], [`access`], [`idle`], [`tiers`]: parts of the spec;
//! - [`status`]: what the operator tells of a cache;
//! - [`schema`]: what an API server checks before the operator sees a document;
//! - [`units`]: sizes, durations and dates;
//! - [`crd`]: the definition that a cluster is given.
//!
//! A field is here once something follows it: one that was accepted and ignored would be a lie.

#![allow(
    clippy::duplicated_attributes,
    reason = "each printed column has a type and a priority of its own"
)]

pub mod access;
pub mod crd;
pub mod idle;
pub mod nodes;
pub mod proxies;
pub mod schema;
pub mod status;
pub mod tiers;
pub mod units;

use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::{
    access::{CacheAccess, ClientService, Network},
    idle::Idle,
    nodes::{ClassNodes, Code, Nodes},
    proxies::{Images, Proxies},
    schema::rules,
    status::CacheStatus,
    tiers::{BackingStore, PrefixPolicy},
};

/// A cache for large objects, held in the memory of nodes that exist while they hold something.
#[derive(CustomResource, JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "infinicache.io",
    version = "v1alpha1",
    kind = "Cache",
    plural = "caches",
    shortname = "ic",
    category = "infinicache",
    namespaced,
    status = "CacheStatus",
    derive = "PartialEq",
    doc = "A cache for large objects, held in the memory of nodes that exist while they hold something.",
    scale(
        spec_replicas_path = ".spec.nodes.max",
        status_replicas_path = ".status.nodes.awake"
    ),
    printcolumn(
        name = "Ready",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].status"#
    ),
    printcolumn(
        name = "Status",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].reason"#
    ),
    printcolumn(name = "Awake", type_ = "integer", json_path = ".status.nodes.awake"),
    printcolumn(name = "Max", type_ = "integer", json_path = ".spec.nodes.max"),
    printcolumn(name = "Used", type_ = "string", json_path = ".status.used"),
    printcolumn(name = "Objects", type_ = "integer", json_path = ".status.objects"),
    printcolumn(
        name = "Survives",
        type_ = "integer",
        json_path = ".status.lossesSurvivable"
    ),
    printcolumn(
        name = "Lost",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="DataLost")].reason"#
    ),
    printcolumn(name = "Observed", type_ = "date", json_path = ".status.observedAt"),
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    ),
    printcolumn(
        name = "Defined",
        type_ = "integer",
        json_path = ".status.nodes.defined",
        priority = 1
    ),
    printcolumn(
        name = "Disk",
        type_ = "string",
        json_path = r#".status.classes[?(@.name=="disk")].used"#,
        priority = 1
    ),
    printcolumn(
        name = "Parked",
        type_ = "string",
        json_path = ".status.parked",
        priority = 1
    ),
    printcolumn(
        name = "Version",
        type_ = "string",
        json_path = ".status.version",
        priority = 1
    ),
    printcolumn(
        name = "Endpoint",
        type_ = "string",
        json_path = ".status.endpoint",
        priority = 1
    )
)]
#[serde(rename_all = "camelCase", default)]
#[schemars(extend("x-kubernetes-validations" = rules(&[
    (
        "self.nodes.max >= self.code.data + self.code.parity",
        "nodes.max: at least code.data + code.parity, for each chunk of a value is on a node of its own",
    ),
    (
        "!has(self.idle.hibernateAfter) || self.access.authentication == 'Password'",
        "idle.hibernateAfter: requires access.authentication Password, because all pods of the cluster can connect to the doorman",
    ),
    (
        "has(self.store) || !has(self.policies) || self.policies.all(it, !has(it.backupAfter) && !has(it.parkAfter))",
        "policies: backupAfter and parkAfter take a store",
    ),
    (
        "!has(self.classes) || self.classes.all(it, it.max > self.code.parity)",
        "classes: max is more than code.parity",
    ),
])))]
pub struct CacheSpec {
    /// Which version of infinicache runs; that of the operator at the cache's creation, if not given
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64), regex(pattern = r"^[0-9A-Za-z._-]+$"))]
    pub version: Option<String>,

    /// Into how many chunks a large value is cut
    pub code: Code,

    /// The nodes, which hold the values
    pub nodes: Nodes,

    /// More nodes, to which cold values move
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 8), extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["name"]))]
    pub classes: Option<Vec<ClassNodes>>,

    /// The proxies, which clients connect to
    pub proxies: Proxies,

    /// Images; those of the version, if not given
    pub images: Images,

    /// Which clients may connect, and how they prove who they are
    pub access: CacheAccess,

    /// The Service that clients connect to
    pub service: ClientService,

    /// Where values outlive the nodes
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store: Option<BackingStore>,

    /// Settings by key prefix
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64), extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["prefix"]))]
    pub policies: Option<Vec<PrefixPolicy>>,

    /// What becomes of it while it is idle
    pub idle: Idle,

    /// Which pods may talk to each other
    pub network: Network,
}
