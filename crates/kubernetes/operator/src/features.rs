//! Detects the optional features of the cluster that a cache would use.

use kube::{Client, Error};

use crate::{
    kinds::Kind,
    resource::{CacheSpec, nodes::Runtime},
};

/// The ConfigMap with Knative's feature flags.
pub const KNATIVE_FEATURES: &str = "config-features";

/// The flag with which Knative accepts `topologySpreadConstraints`.
pub const SPREAD_FLAG: &str = "kubernetes.podspec-topologyspreadconstraints";

/// The first Kubernetes version in which `PreferSameNode` is enabled by default.
const SAME_HOST_VERSION: [u32; 2] = [1, 34];

/// The optional features that are available to a cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(
    clippy::struct_excessive_bools,
    reason = "the features are independent"
)]
pub struct ClusterFeatures {
    /// True if Knative lets nodes be spread over hosts.
    pub knative_spreads: bool,
    /// True if a Service can prefer the endpoints on its client's host.
    pub prefers_same_host: bool,
    /// True if Cilium is installed, which may ignore that preference.
    pub has_cilium: bool,
    /// True if the platform chooses the user IDs of pods and refuses others, as OpenShift does.
    pub assigns_users: bool,
}

impl ClusterFeatures {
    /// Detects the features that matter to `spec`.
    ///
    /// # Errors
    ///
    /// Fails if an API request fails. A guess could change the nodes' template, and restart them.
    pub async fn detect(
        client: &Client,
        spec: &CacheSpec,
        knative_namespace: &str,
    ) -> Result<Self, Error> {
        let uses_knative = spec.nodes.runtime.unwrap_or_default() == Runtime::Knative;
        Ok(Self {
            knative_spreads: uses_knative && knative_spreads(client, knative_namespace).await?,
            prefers_same_host: spec.fronts.is_some() && version(client).await? >= SAME_HOST_VERSION,
            has_cilium: spec.fronts.is_some() && has_api(client, "cilium.io/v2").await?,
            assigns_users: has_api(client, "security.openshift.io/v1").await?,
        })
    }
}

async fn knative_spreads(client: &Client, namespace: &str) -> Result<bool, Error> {
    let flags = match Kind::CONFIG_MAP
        .api(client, namespace)
        .get(KNATIVE_FEATURES)
        .await
    {
        Err(Error::Api(status)) if [403, 404].contains(&status.code) => return Ok(false),
        flags => flags?,
    };
    let flag = flags.data["data"][SPREAD_FLAG].as_str().unwrap_or_default();
    Ok(matches!(&*flag.to_ascii_lowercase(), "enabled" | "allowed"))
}

async fn has_api(client: &Client, version: &str) -> Result<bool, Error> {
    match client.list_api_group_resources(version).await {
        Err(Error::Api(status)) if [403, 404].contains(&status.code) => Ok(false),
        listed => listed.map(|_| true),
    }
}

async fn version(client: &Client) -> Result<[u32; 2], Error> {
    let version = client.apiserver_version().await?;
    // Managed clusters report minor versions such as `34+`.
    Ok([version.major, version.minor].map(|it| it.trim_end_matches('+').parse().unwrap_or(0)))
}
