//! Which clients may connect to a cache, and how they prove who they are.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::schema::rules;

/// Which clients may connect, and how they prove who they are.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase", default)]
#[schemars(extend("x-kubernetes-validations" = rules(&[
    (
        "self.authentication != 'None' || !has(self.passwordSecretRef)",
        "access: a password cannot be both given and not asked for",
    ),
    (
        "!has(self.usersSecretRef) || !has(self.passwordSecretRef)",
        "access: the users have passwords of their own, so none can be given beside them",
    ),
])))]
pub struct CacheAccess {
    /// What clients have to give
    pub authentication: Authentication,

    /// A password of yours; one is generated, if not given
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password_secret_ref: Option<PasswordKey>,

    /// Users with rules of their own, as of Redis's aclfile
    #[serde(skip_serializing_if = "Option::is_none")]
    pub users_secret_ref: Option<UsersKey>,

    /// TLS for clients
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls: Option<Tls>,

    /// Pods and address ranges that may connect; pods of the cache's own namespace, if not given
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 32), extend("x-kubernetes-list-type" = "atomic"))]
    pub clients: Option<Vec<ClientPods>>,
}

/// What clients have to give.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Authentication {
    /// A password, or the name and the password of a user
    #[default]
    Password,
    /// Nothing
    None,
}

/// A Secret.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
pub struct SecretName {
    /// The name of the Secret
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
}

/// A password in a Secret.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct PasswordKey {
    /// The name of the Secret
    #[schemars(length(min = 1, max = 253))]
    pub name: String,

    /// The key in it
    #[serde(default = "password")]
    #[schemars(length(max = 253))]
    pub key: String,
}

/// Users in a Secret.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct UsersKey {
    /// The name of the Secret
    #[schemars(length(min = 1, max = 253))]
    pub name: String,

    /// The key in it
    #[serde(default = "users")]
    #[schemars(length(max = 253))]
    pub key: String,
}

/// A certificate authority in a Secret.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct AuthorityKey {
    /// The name of the Secret
    #[schemars(length(min = 1, max = 253))]
    pub name: String,

    /// The key in it
    #[serde(default = "authority")]
    #[schemars(length(max = 253))]
    pub key: String,
}

fn password() -> String {
    "password".into()
}

fn users() -> String {
    "users.acl".into()
}

fn authority() -> String {
    "ca.crt".into()
}

/// TLS for clients.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Tls {
    /// A Secret of type kubernetes.io/tls
    pub secret_ref: SecretName,

    /// Who signs the certificates that clients have to show; none is asked for, if not given
    #[serde(
        rename = "clientCASecretRef",
        default,
        skip_serializing_if = "Option::is_none"
    )]
    pub client_ca_secret_ref: Option<AuthorityKey>,
}

/// Pods or addresses that may connect, as a NetworkPolicy names them.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase", default)]
#[schemars(extend("x-kubernetes-validations" = rules(&[
    (
        "has(self.namespaceSelector) || has(self.podSelector) || has(self.ipBlock)",
        "access.clients: each names pods, namespaces or both",
    ),
    (
        "!has(self.ipBlock) || !(has(self.namespaceSelector) || has(self.podSelector))",
        "access.clients: an ipBlock must be an entry of its own, without selectors",
    ),
])))]
pub struct ClientPods {
    /// Their namespaces; the cache's own, if not given
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace_selector: Option<LabelSelector>,

    /// The pods; all of these namespaces, if not given
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod_selector: Option<LabelSelector>,

    /// Addresses outside the cluster, such as the clients of a LoadBalancer
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ip_block: Option<IpBlock>,
}

/// A range of addresses.
// The API server would refuse the whole NetworkPolicy for an invalid one, and leave the cache open.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[schemars(extend("x-kubernetes-validations" = rules(&[
    (
        "isCIDR(self.cidr) && cidr(self.cidr) == cidr(self.cidr).masked()",
        "access.clients: ipBlock.cidr must be a range such as 192.0.2.0/24 or 2001:db8::/32",
    ),
    (
        "!has(self.except) || !isCIDR(self.cidr) || self.except.all(it, isCIDR(it) \
         && cidr(it) == cidr(it).masked() && cidr(self.cidr).containsCIDR(it) \
         && cidr(it).prefixLength() > cidr(self.cidr).prefixLength())",
        "access.clients: each of ipBlock.except must be a smaller range within ipBlock.cidr",
    ),
])))]
pub struct IpBlock {
    /// The range, such as 192.0.2.0/24 or 2001:db8::/32
    #[schemars(length(max = 49))]
    pub cidr: String,

    /// Ranges within it that may not connect
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(max = 49)))]
    pub except: Vec<String>,
}

/// Labels that something has to have.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub struct LabelSelector {
    /// With these values
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 32))]
    pub match_labels: BTreeMap<String, String>,

    /// By these expressions
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    pub match_expressions: Vec<LabelExpression>,
}

/// What has to hold of one label.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct LabelExpression {
    /// The label
    #[schemars(length(max = 316))]
    pub key: String,

    /// How it is to be held against the values
    pub operator: LabelOperator,

    /// The values
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub values: Vec<String>,
}

/// How a label is held against values.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "they mean what they do in Kubernetes")]
pub enum LabelOperator {
    In,
    NotIn,
    Exists,
    DoesNotExist,
}

/// The Service that clients connect to.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(default)]
pub struct ClientService {
    /// Whether it is for the cluster alone
    #[serde(rename = "type")]
    pub kind: ServiceKind,

    /// What the cluster's load balancers go by
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 32))]
    pub annotations: BTreeMap<String, String>,

    /// Whether it has addresses of both families on a dual-stack cluster; SingleStack, if not given
    #[serde(rename = "ipFamilyPolicy", skip_serializing_if = "Option::is_none")]
    #[schemars(with = "IpFamilyPolicy")]
    pub ip_family_policy: Option<IpFamilyPolicy>,
}

/// Whether a Service has addresses of one family or of both.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "they mean what they do in Kubernetes")]
#[allow(clippy::enum_variant_names, reason = "Kubernetes names them")]
pub enum IpFamilyPolicy {
    SingleStack,
    PreferDualStack,
    RequireDualStack,
}

/// Whether the cache is for the cluster alone.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "they mean what they do in Kubernetes")]
pub enum ServiceKind {
    #[default]
    ClusterIP,
    LoadBalancer,
}

/// Which pods may talk to each other.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(default)]
pub struct Network {
    /// Whether the operator makes network policies
    pub policies: Policies,
}

/// Whether the operator makes network policies.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Policies {
    /// It does
    #[default]
    Managed,
    /// It makes none; yours hold
    None,
}
