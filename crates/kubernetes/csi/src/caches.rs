//! Decides whether the plug-in may contact the cache that a pod's Secret names, on behalf of that pod.
//!
//! A tenant writes its own Secrets, so an address counts only if the administrator has listed it, or if it names a
//! `Cache`. Network policies admit the plug-in to every `Cache`, so it applies their rule for clients itself. The
//! tenant may also control where that `Cache`'s Service leads, so each request names the `Cache`, and others refuse it.

use std::{collections::BTreeMap, fs::File, io::Write, os::fd::AsRawFd, time::Duration};

use http::Uri;
use infinicache_client::{BucketClient, BucketOptions};
use infinicache_daemon::chain;
use k8s_openapi::{
    api::{
        core::v1::{Namespace, Pod},
        networking::v1::NetworkPolicyPeer,
    },
    apimachinery::pkg::apis::meta::v1::LabelSelector,
};
use kube::{
    Api, Client, ResourceExt,
    api::{ApiResource, DynamicObject, GroupVersionKind},
    core::{Selector, SelectorExt},
};
use rustix::fs::{MemfdFlags, memfd_create};
use serde_json::Value;
use tokio::time;

use crate::{
    failure::Failure,
    ledger::hash,
    request::{PodName, VolumeRequest},
};

/// The ports of a `Cache`.
const S3_PORT: u16 = 9000;
const MIRROR_PORT: u16 = 9001;
const DIRECT_PORT: u16 = 6382;

/// The deadline of a request to the Kubernetes API.
const API_TIMEOUT: Duration = Duration::from_secs(10);

type Labels = BTreeMap<String, String>;

/// The caches that pods may use.
pub(crate) struct Caches {
    /// The URLs that the administrator has listed, normalized.
    listed: Vec<String>,
    /// `None` outside a cluster.
    api: Option<Client>,
}

/// A cache that one pod may use.
pub(crate) struct Permitted {
    /// Equal for two pods only if the same server answers both, so that neither can supply the other's files.
    pub(crate) identity: String,
    pub(crate) client: BucketClient,
    /// The file from which the client reads the Secret's CA certificates.
    _authorities: Option<File>,
}

/// A `Cache` that admits a pod.
struct Managed {
    /// `NAMESPACE/NAME`.
    name: String,
    uid: String,
    /// The URL of its port for the pod's source.
    url: String,
}

impl Caches {
    pub(crate) fn new(listed: &[String], api: Option<Client>) -> Self {
        let listed = listed.iter().map(|url| normalize(url)).collect();
        Self { listed, api }
    }

    /// Returns a client with `options` and the credentials of `volume`. This does not contact the cache.
    pub(crate) async fn permit(
        &self,
        volume: &VolumeRequest,
        options: BucketOptions,
    ) -> Result<Permitted, Failure> {
        let login = &volume.login;
        let mut options = options.only_given_addresses();
        let mut url = normalize(&login.address);
        let mut identity = url.clone();
        if !self.listed.contains(&url) {
            let cache = self.find_managed(volume).await?;
            options = options.node_port(DIRECT_PORT).cache_name(cache.name);
            (identity, url) = (cache.uid, cache.url);
        }
        if let Some((id, secret)) = &login.access_key {
            options = options.access_key(id, secret);
        }
        let mut authorities = None;
        if let Some(pem) = &login.authorities {
            // With its own CA, a tenant on the network path could pose as the cache.
            identity = hash(&[&identity, pem]);
            let file = in_memory(pem).map_err(Failure::cannot("keep ca.crt"))?;
            options = options.authorities(format!("/proc/self/fd/{}", file.as_raw_fd()));
            authorities = Some(file);
        }
        let client = options.mirror_url(&url).build([&url]);
        Ok(Permitted {
            identity,
            client: client.map_err(|error| Failure::of_source(&volume.selection.source, &error))?,
            _authorities: authorities,
        })
    }

    /// Returns the `Cache` that `volume` names.
    async fn find_managed(&self, volume: &VolumeRequest) -> Result<Managed, Failure> {
        let address = &volume.login.address;
        let (Some(api), Some((name, namespace))) =
            (&self.api, service_of(address, &volume.pod.namespace))
        else {
            // The address may have a password.
            let text = "the address in the volume's Secret is not that of a cache: expected \
                        http://NAME.NAMESPACE.svc:PORT, or a URL in the chart's volumes.allowedCaches";
            return Err(Failure::Denied(text.into()));
        };
        // One text for both cases tells a tenant nothing about the caches of others.
        let denied = || {
            Failure::Denied(format!(
                "the Cache {namespace}/{name} does not exist, or its access.clients does not select this pod"
            ))
        };
        let kind = GroupVersionKind::gvk("infinicache.io", "v1alpha1", "Cache");
        let resource = ApiResource::from_gvk_with_plural(&kind, "caches");
        let caches = Api::<DynamicObject>::namespaced_with(api.clone(), &namespace, &resource);
        let cache = ask(caches.get_opt(&name)).await?.ok_or_else(denied)?;

        let is_for_hub = volume.selection.repository().is_some();
        let peers = clients_of(&cache.data["spec"]["access"], is_for_hub);
        let mut candidate = Candidate {
            is_in_namespace: volume.pod.namespace == namespace,
            ..Candidate::default()
        };
        if peers.iter().any(needs_labels) {
            candidate.read_labels(api, &volume.pod).await?;
        }
        if !peers.iter().any(|peer| candidate.is_selected_by(peer)) {
            return Err(denied());
        }

        let (field, port, served) = if is_for_hub {
            ("mirrorEndpoint", MIRROR_PORT, "mirror")
        } else {
            ("s3Endpoint", S3_PORT, "bucket")
        };
        let Some(endpoint) = cache.data["status"][field].as_str() else {
            let text = format!("the Cache {namespace}/{name} serves no {served}");
            return Err(Failure::Unreachable(text));
        };
        // Of the Secret and the status only the scheme is taken, and neither can turn TLS off for the other.
        let is_tls = endpoint.starts_with("https:") || normalize(address).starts_with("https:");
        let scheme = if is_tls { "https" } else { "http" };
        Ok(Managed {
            name: format!("{namespace}/{name}"),
            uid: cache.uid().ok_or_else(denied)?,
            url: format!("{scheme}://{name}.{namespace}.svc:{port}"),
        })
    }
}

fn normalize(url: &str) -> String {
    url.trim().trim_end_matches('/').to_ascii_lowercase()
}

/// Returns the name and the namespace of the Service that `url` names for a pod in `own_namespace`.
pub(crate) fn service_of(url: &str, own_namespace: &str) -> Option<(String, String)> {
    let url: Uri = normalize(url).parse().ok()?;
    let (name, namespace) = match Vec::from_iter(url.host()?.split('.'))[..] {
        [name] => (name, own_namespace),
        [name, namespace] | [name, namespace, "svc", ..] => (name, namespace),
        _ => return None,
    };
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    let is_label = |text: &str| !text.is_empty() && text.bytes().all(is_allowed);
    (is_label(name) && is_label(namespace)).then(|| (name.to_owned(), namespace.to_owned()))
}

/// Returns the peers that a cache's `access` admits to its S3 port, or to its mirror.
fn clients_of(access: &Value, is_for_hub: bool) -> Vec<NetworkPolicyPeer> {
    // A list that cannot be read admits nobody.
    let parse = |list: &Value| serde_json::from_value(list.clone()).unwrap_or_default();
    let mut peers: Vec<NetworkPolicyPeer> = match &access["clients"] {
        Value::Null => vec![NetworkPolicyPeer::default()],
        clients => parse(clients),
    };
    if is_for_hub {
        peers.extend(parse(&access["mirrorClients"]));
    }
    // A pod has no address before its volumes are mounted.
    peers.retain(|peer| peer.ip_block.is_none());
    peers
}

fn needs_labels(peer: &NetworkPolicyPeer) -> bool {
    peer.pod_selector.is_some() || peer.namespace_selector.is_some()
}

/// A pod, as a network policy sees it.
#[derive(Default)]
struct Candidate {
    /// Whether it is in the namespace of the cache.
    is_in_namespace: bool,
    labels: Labels,
    namespace_labels: Labels,
}

impl Candidate {
    async fn read_labels(&mut self, api: &Client, pod: &PodName) -> Result<(), Failure> {
        let pods = Api::<Pod>::namespaced(api.clone(), &pod.namespace);
        let namespaces = Api::<Namespace>::all(api.clone());
        let (found, namespace) = tokio::try_join!(
            ask(pods.get_metadata(&pod.name)),
            ask(namespaces.get_metadata(&pod.namespace))
        )?;
        if found.uid().as_ref() != Some(&pod.uid) {
            return Err(Failure::Denied("the pod has been replaced".into()));
        }
        self.labels = found.labels().clone();
        self.namespace_labels = namespace.labels().clone();
        Ok(())
    }

    fn is_selected_by(&self, peer: &NetworkPolicyPeer) -> bool {
        let matches = |selector: &Option<LabelSelector>, labels| {
            let selector = Selector::try_from(selector.clone()?);
            Some(selector.is_ok_and(|selector| selector.matches(labels)))
        };
        matches(&peer.namespace_selector, &self.namespace_labels).unwrap_or(self.is_in_namespace)
            && matches(&peer.pod_selector, &self.labels).unwrap_or(true)
    }
}

/// Waits for the response of the Kubernetes API, with a deadline.
pub(crate) async fn ask<T>(request: impl Future<Output = kube::Result<T>>) -> Result<T, Failure> {
    let cause = match time::timeout(API_TIMEOUT, request).await {
        Ok(Ok(response)) => return Ok(response),
        Ok(Err(error)) => chain(&error),
        Err(elapsed) => elapsed.to_string(),
    };
    let text = format!("a request to the Kubernetes API failed: {cause}");
    Err(Failure::Unreachable(text))
}

fn in_memory(text: &str) -> std::io::Result<File> {
    let mut file = File::from(memfd_create("ca.crt", MemfdFlags::CLOEXEC)?);
    writeln!(file, "{text}")?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use infinicache_manifests::{map, node, proxy};
    use serde_json::json;

    use super::*;

    #[test]
    fn ports_are_those_of_the_operator() {
        let theirs = [proxy::S3_PORT, proxy::MIRROR_PORT, node::DIRECT_PORT];
        assert_eq!([S3_PORT, MIRROR_PORT, DIRECT_PORT], theirs);
    }

    #[test]
    fn only_services_name_caches() {
        for (url, namespace) in [
            ("http://media.acme.svc:9001", Some("acme")),
            ("HTTPS://Media.acme.svc.cluster.local/", Some("acme")),
            ("http://media.acme", Some("acme")),
            ("http://media:9001", Some("own")),
            ("http://192.0.2.1", None),
            ("http://[::1]:9001", None),
            ("http://media.acme.svc@www.example.com", None),
        ] {
            let expected = namespace.map(|namespace| ("media".into(), namespace.into()));
            assert_eq!(service_of(url, "own"), expected, "{url}");
        }
    }

    #[test]
    fn pods_are_admitted_as_by_the_network_policy() {
        let team = json!({ "matchLabels": { "team": "web" } });
        let other = json!({ "matchLabels": { "team": "other" } });
        let invalid = json!({ "matchExpressions": [{ "key": "team", "operator": "Like" }] });
        // Whether a bucket admits a pod in the cache's namespace, and one in another. Then the same for the mirror.
        for (access, expected) in [
            (json!({}), [true, false, true, false]),
            (
                json!({ "clients": [{ "podSelector": team }] }),
                [true, false, true, false],
            ),
            (
                json!({ "clients": [{ "namespaceSelector": team }] }),
                [true; 4],
            ),
            (
                json!({ "clients": [{ "namespaceSelector": {}, "podSelector": other }] }),
                [false; 4],
            ),
            (
                json!({ "clients": [{ "ipBlock": { "cidr": "0.0.0.0/0" } }] }),
                [false; 4],
            ),
            (
                json!({ "clients": [{ "podSelector": invalid }] }),
                [false; 4],
            ),
            (json!({ "clients": "all" }), [false; 4]),
            (
                json!({ "mirrorClients": [{ "namespaceSelector": {} }] }),
                [true, false, true, true],
            ),
        ] {
            let is_admitted = |(is_for_hub, is_in_namespace)| {
                let candidate = Candidate {
                    is_in_namespace,
                    labels: map([("team", "web")]),
                    namespace_labels: map([("team", "web")]),
                };
                let peers = clients_of(&access, is_for_hub);
                peers.iter().any(|peer| candidate.is_selected_by(peer))
            };
            let cases = [(false, true), (false, false), (true, true), (true, false)];
            assert_eq!(cases.map(is_admitted), expected, "{access}");
        }
    }
}
