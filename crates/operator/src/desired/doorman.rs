//! How clients reach the doorman while no proxy is there.
//!
//! The Service that clients connect to keeps its selector, and so its own list of proxies. A second list
//! has the doormen: they are ready while the cache sleeps, and about to go while it does not. So there
//! is no moment without an endpoint, no connection is cut, and if all proxies fail at once clients are
//! held rather than refused.

use serde_json::{Value, json};

use infinicache_doorman::Login;

use super::{CachePart, Desired};
use crate::kinds::Kind;

/// The label of all such lists, by which doormen and operators find them.
pub const DOOR_LABEL: &str = "infinicache.io/door";

/// What it takes to be let in, as [`Login`] writes it.
pub const LOGIN: &str = "infinicache.io/login";

/// The component of doormen's pods.
pub const DOORMAN: &str = "doorman";

/// Shortest password that counts as drawn: a digest would tell which one a shorter one is.
const DRAWN: usize = 64;

impl Desired<'_> {
    /// The doormen as endpoints of the cache, at a port of theirs.
    pub fn door(
        &self,
        addresses: &[String],
        port: u16,
        is_open: bool,
        password: Option<&str>,
    ) -> CachePart {
        let is_ipv6 = addresses.first().is_some_and(|it| it.contains(':'));
        let endpoint = |address: &String| {
            json!({
                "addresses": [address],
                "conditions": { "ready": is_open, "serving": true, "terminating": !is_open },
            })
        };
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
        let document = json!({
            "metadata": {
                "name": self.names.door(),
                "namespace": self.names.namespace,
                "labels": labels,
                "annotations": { LOGIN: login(self, password).to_string() },
            },
            "addressType": if is_ipv6 { "IPv6" } else { "IPv4" },
            "endpoints": addresses.iter().map(endpoint).collect::<Value>(),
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
