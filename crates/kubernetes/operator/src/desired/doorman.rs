//! How clients reach the doorman while no proxy is there.
//!
//! The Service that clients connect to keeps its selector, and so its own list of proxies. A second list
//! has the doormen: they are ready while the cache sleeps, and about to go while it does not. So there
//! is no moment without an endpoint, no connection is cut, and if all proxies fail at once clients are
//! held rather than refused.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use infinicache_doorman::Login;

use super::{CachePart, Desired};
use crate::kinds::Kind;

/// The label of all such lists, by which doormen and operators find them.
pub const DOOR_LABEL: &str = "infinicache.io/door";

/// What it takes to be let in, as [`Login`] writes it.
pub const LOGIN: &str = "infinicache.io/login";

/// The annotation that says how many proxies a doorman starts.
pub const REPLICAS: &str = "infinicache.io/replicas";

/// The component of doormen's pods.
pub const DOORMAN: &str = "doorman";

/// Shortest password that counts as drawn: a digest would tell which one a shorter one is.
const DRAWN: usize = 64;

/// Returns the endpoints of an EndpointSlice of the address `family` that leads to the doormen.
/// `hosts` has the host of each address.
pub fn endpoints(
    addresses: &[String],
    hosts: &BTreeMap<String, String>,
    family: &str,
    is_open: bool,
) -> Vec<Value> {
    let endpoint = |address: &String| {
        let mut endpoint = json!({
            "addresses": [address],
            "conditions": { "ready": is_open, "serving": true, "terminating": !is_open },
        });
        // `externalTrafficPolicy: Local` uses only endpoints that name their host.
        if let Some(host) = hosts.get(address) {
            endpoint["nodeName"] = json!(host);
        }
        endpoint
    };
    let addresses = addresses.iter().filter(|it| family_of(it) == family);
    addresses.map(endpoint).collect()
}

/// Returns `IPv4` or `IPv6`.
pub fn family_of(address: &str) -> &'static str {
    if address.contains(':') {
        "IPv6"
    } else {
        "IPv4"
    }
}

impl Desired<'_> {
    /// Returns the EndpointSlice for the Service's address family with this `index`. Its `endpoints`
    /// are the doormen, at their `port` for this cache.
    pub fn door(
        &self,
        (index, family): (usize, &str),
        endpoints: &[Value],
        port: u16,
        password: Option<&str>,
    ) -> CachePart {
        let mut labels = self.names.labels(DOORMAN);
        labels.extend([
            (DOOR_LABEL.to_owned(), "true".to_owned()),
            (
                "kubernetes.io/service-name".into(),
                self.names.cache.clone(),
            ),
            (
                "endpointslice.kubernetes.io/managed-by".into(),
                "infinicache-operator".into(),
            ),
        ]);
        let name = match index {
            0 => self.names.door(),
            _ => format!("{}-{}", self.names.door(), index + 1),
        };
        let document = json!({
            "metadata": {
                "name": name,
                "namespace": self.names.namespace,
                "labels": labels,
                "annotations": {
                    LOGIN: login(self, password).to_string(),
                    REPLICAS: self.replicas().to_string(),
                },
            },
            "addressType": family,
            "endpoints": endpoints,
            "ports": [{ "name": "redis", "port": port, "protocol": "TCP" }],
        });
        self.part(Kind::SLICE, document)
    }
}

/// What a client has to know for a doorman to let it in.
fn login(it: &Desired<'_>, password: Option<&str>) -> Login {
    match password {
        _ if it.cache.spec.access.tls.is_some() => Login::Tls,
        Some(password) if it.has_generated_password() && password.len() >= DRAWN => {
            Login::password(password)
        }
        _ => Login::Elsewhere,
    }
}
