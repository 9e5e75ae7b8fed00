//! The observed doormen, and the allocation of their ports to caches.

use std::collections::BTreeMap;

use kube::api::DynamicObject;

use crate::names::Names;

/// The name of the port for Redis clients.
pub const REDIS: &str = "redis";

/// The lowest port that is allocated to a cache.
const FIRST_PORT: u16 = 20_000;

/// The live doormen of a cluster, and their allocated ports.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Doormen {
    /// The addresses of the live doormen, in all address families.
    pub addresses: Vec<String>,
    /// The host of each address.
    pub hosts: BTreeMap<String, String>,
    /// The allocated ports, by namespace, cache and port name.
    pub ports: BTreeMap<(String, String, String), u16>,
    /// The NetworkPolicies that open these ports, one for each cache.
    pub policies: Vec<DynamicObject>,
}

impl Doormen {
    /// Returns the names and numbers of the ports of a doorman EndpointSlice.
    pub fn ports(slice: &DynamicObject) -> impl Iterator<Item = (&str, u16)> {
        let ports = slice.data["ports"].as_array().into_iter().flatten();
        ports.filter_map(|it| {
            let port = u16::try_from(it["port"].as_u64()?).ok()?;
            Some((it["name"].as_str().unwrap_or(REDIS), port))
        })
    }

    /// Returns a cache's port for each of the `wanted` names: the current one, or the lowest free
    /// one if it has none or one that sorts before it has the same number.
    pub fn ports_of(
        &self,
        names: &Names,
        wanted: impl IntoIterator<Item = &'static str>,
    ) -> Option<Vec<(&'static str, u16)>> {
        let mut ports = self.ports.clone();
        let allocate = |name: &'static str| {
            let own = (names.namespace.clone(), names.cache.clone(), name.into());
            let keeps = |port: &u16| ports.range(..own.clone()).all(|(_, taken)| taken != port);
            let is_free = |port: &u16| ports.values().all(|taken| taken != port);
            let kept = ports.get(&own).copied().filter(keeps);
            let port = kept.or_else(|| (FIRST_PORT..u16::MAX).find(is_free))?;
            ports.insert(own, port);
            Some((name, port))
        };
        wanted.into_iter().map(allocate).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_conflict_moves_the_later_cache() {
        let key = |cache: &str, port: &str| ("acme".to_owned(), cache.to_owned(), port.to_owned());
        let doormen = Doormen {
            ports: [
                (key("a", REDIS), 20_000),
                (key("b", REDIS), 20_000),
                (key("d", REDIS), 20_002),
                (key("d", "s3"), 20_003),
            ]
            .into(),
            ..Doormen::default()
        };
        for (cache, redis, s3) in [
            ("a", 20_000, 20_001),
            ("b", 20_001, 20_004),
            ("c", 20_001, 20_004),
            ("d", 20_002, 20_003),
        ] {
            let (cache, namespace) = (cache.into(), "acme".into());
            let ports = doormen.ports_of(&Names { cache, namespace }, [REDIS, "s3"]);
            assert_eq!(ports.unwrap(), [(REDIS, redis), ("s3", s3)]);
        }
    }
}
