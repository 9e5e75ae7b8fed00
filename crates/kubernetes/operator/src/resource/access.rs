//! The `access`, `service` and `network` sections of the spec.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::schema::rules;

/// Client authentication, TLS and allowed clients.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase", default)]
#[schemars(extend("x-kubernetes-validations" = rules(&[
    (
        "self.authentication != 'None' || !has(self.passwordSecretRef)",
        "access: passwordSecretRef cannot be set if authentication is None",
    ),
    (
        "!has(self.usersSecretRef) || !has(self.passwordSecretRef)",
        "access: usersSecretRef and passwordSecretRef are mutually exclusive",
    ),
])))]
pub struct CacheAccess {
    /// Authentication that clients must provide
    pub authentication: Authentication,

    /// Secret that contains the password. By default, a password is generated
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password_secret_ref: Option<PasswordKey>,

    /// Secret that contains users and their permissions, in the Redis ACL file format
    #[serde(skip_serializing_if = "Option::is_none")]
    pub users_secret_ref: Option<UsersKey>,

    /// TLS for client connections
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls: Option<Tls>,

    /// Encrypts the links between proxies, nodes, fronts and clients' libraries. By default, a cache
    /// keeps its current setting, which is true if it was created with tls
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encrypt_links: Option<bool>,

    /// Pods and address ranges that may connect. Defaults to all pods in the cache's namespace
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 32), extend("x-kubernetes-list-type" = "atomic"))]
    pub clients: Option<Vec<ClientPods>>,

    /// Additional clients that may connect to the mirror port only, such as the cluster's hosts
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 32), extend("x-kubernetes-list-type" = "atomic"))]
    pub mirror_clients: Option<Vec<ClientPods>>,

    /// Additional clients that may connect to the nodes' direct port, such as the address range of the
    /// hosts for jobs with hostNetwork. List them in clients too
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32), extend("x-kubernetes-list-type" = "atomic"))]
    pub node_clients: Option<Vec<ClientPods>>,

    /// Secret that contains S3 access keys and their buckets. By default, one key for all buckets
    /// is generated
    #[serde(skip_serializing_if = "Option::is_none")]
    pub s3_keys_secret_ref: Option<S3KeysKey>,

    /// Allows S3 clients to create and delete buckets
    #[serde(skip_serializing_if = "Option::is_none")]
    pub create_buckets: Option<bool>,
}

/// Client authentication mode.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Authentication {
    /// Require a password, or a user name and password
    #[default]
    Password,
    /// Require no authentication
    None,
}

/// A reference to a Secret.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
pub struct SecretName {
    /// Name of the Secret
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
}

/// A reference to a password in a Secret.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct PasswordKey {
    /// Name of the Secret
    #[schemars(length(min = 1, max = 253))]
    pub name: String,

    /// Key in the Secret that contains the password
    #[serde(default = "password")]
    #[schemars(length(max = 253))]
    pub key: String,
}

/// A reference to an ACL file in a Secret.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct UsersKey {
    /// Name of the Secret
    #[schemars(length(min = 1, max = 253))]
    pub name: String,

    /// Key in the Secret that contains the ACL file
    #[serde(default = "users")]
    #[schemars(length(max = 253))]
    pub key: String,
}

/// A reference to a file of S3 access keys in a Secret.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct S3KeysKey {
    /// Name of the Secret
    #[schemars(length(min = 1, max = 253))]
    pub name: String,

    /// Key in the Secret that contains lines such as ACCESS_KEY_ID SECRET BUCKET:read
    #[serde(default = "s3_keys")]
    #[schemars(length(max = 253))]
    pub key: String,
}

/// A reference to a CA certificate in a Secret.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct AuthorityKey {
    /// Name of the Secret
    #[schemars(length(min = 1, max = 253))]
    pub name: String,

    /// Key in the Secret that contains the CA certificate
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

fn s3_keys() -> String {
    "s3-keys".into()
}

fn authority() -> String {
    "ca.crt".into()
}

/// TLS settings for client connections.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Tls {
    /// Secret of type kubernetes.io/tls that contains the server certificate and key
    pub secret_ref: SecretName,

    /// CA that signs client certificates. If unset, client certificates are not requested
    #[serde(
        rename = "clientCASecretRef",
        default,
        skip_serializing_if = "Option::is_none"
    )]
    pub client_ca_secret_ref: Option<AuthorityKey>,
}

/// Pods or addresses that may connect, in the format of a NetworkPolicy peer.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase", default)]
#[schemars(extend("x-kubernetes-validations" = rules(&[
    (
        "has(self.namespaceSelector) || has(self.podSelector) || has(self.ipBlock)",
        "access.clients: each entry requires a podSelector, a namespaceSelector or an ipBlock",
    ),
    (
        "!has(self.ipBlock) || !(has(self.namespaceSelector) || has(self.podSelector))",
        "access.clients: an ipBlock must be an entry of its own, without selectors",
    ),
])))]
pub struct ClientPods {
    /// Selects namespaces. Defaults to the cache's namespace
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace_selector: Option<LabelSelector>,

    /// Selects pods. Defaults to all pods in the selected namespaces
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod_selector: Option<LabelSelector>,

    /// Addresses outside the cluster, such as the clients of a LoadBalancer
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ip_block: Option<IpBlock>,
}

/// An IP address range.
// One invalid range would make the API server reject the NetworkPolicy, leaving the cache exposed.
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
    /// Range in CIDR notation, such as 192.0.2.0/24 or 2001:db8::/32
    #[schemars(length(max = 49))]
    pub cidr: String,

    /// Subranges that may not connect
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(max = 49)))]
    pub except: Vec<String>,
}

/// A Kubernetes label selector.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub struct LabelSelector {
    /// Labels that must have exactly these values
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 32))]
    pub match_labels: BTreeMap<String, String>,

    /// Requirements that must all be met
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    pub match_expressions: Vec<LabelExpression>,
}

/// A requirement on one label.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct LabelExpression {
    /// Label key
    #[schemars(length(max = 316))]
    pub key: String,

    /// Relationship between the label and the values
    pub operator: LabelOperator,

    /// Values for the In and NotIn operators
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub values: Vec<String>,
}

/// The operator of a label requirement.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "documented by Kubernetes")]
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
    /// Service type. Use LoadBalancer to expose the cache outside the cluster
    #[serde(rename = "type")]
    pub kind: ServiceKind,

    /// Annotations of the Service, for example to configure a load balancer
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 32))]
    pub annotations: BTreeMap<String, String>,

    /// IP family policy on a dual-stack cluster. Defaults to SingleStack
    #[serde(rename = "ipFamilyPolicy", skip_serializing_if = "Option::is_none")]
    #[schemars(with = "IpFamilyPolicy")]
    pub ip_family_policy: Option<IpFamilyPolicy>,

    /// Fixed address of the Service, for clients without the cluster's DNS. It cannot be changed
    /// while the Service exists
    #[serde(rename = "clusterIP", skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 45), extend("x-kubernetes-validations" = rules(&[
        ("isIP(self)", "service.clusterIP: must be an IP address"),
    ])))]
    pub cluster_ip: Option<String>,
}

/// The IP family policy of a Service.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "documented by Kubernetes")]
#[allow(
    clippy::enum_variant_names,
    reason = "the names are defined by Kubernetes"
)]
pub enum IpFamilyPolicy {
    SingleStack,
    PreferDualStack,
    RequireDualStack,
}

/// The type of a Service.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "documented by Kubernetes")]
pub enum ServiceKind {
    #[default]
    ClusterIP,
    LoadBalancer,
}

/// NetworkPolicy settings.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(default)]
pub struct Network {
    /// Controls whether the operator creates NetworkPolicies
    pub policies: Policies,
}

/// The management mode for NetworkPolicies.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Policies {
    /// The operator creates and updates NetworkPolicies
    #[default]
    Managed,
    /// The operator creates no NetworkPolicies, so only your own apply
    None,
}
