//! The observed doormen, and the allocation of their ports to caches.

use std::collections::BTreeMap;

use kube::api::DynamicObject;

/// The lowest port that is allocated to a cache.
const FIRST_PORT: u16 = 20_000;

/// The live doormen of a cluster, and their allocated ports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Doormen {
    /// The addresses of the live doormen, in all address families.
    pub addresses: Vec<String>,
    /// The host of each address.
    pub hosts: BTreeMap<String, String>,
    /// The port of each cache, by namespace and name of its doorman EndpointSlice.
    pub ports: BTreeMap<(String, String), u16>,
}

impl Doormen {
    /// Returns the port of a doorman EndpointSlice.
    pub fn port(slice: &DynamicObject) -> Option<u16> {
        let port = slice.data.pointer("/ports/0/port")?.as_u64()?;
        u16::try_from(port).ok()
    }

    /// Returns a cache's current port, or the lowest free one if it has none or a cache that sorts
    /// before it has the same port.
    pub fn port_of(&self, own: &(String, String)) -> Option<u16> {
        let is_free = |port: &u16| {
            let mut others = self.ports.iter().filter(|(other, _)| *other != own);
            !others.any(|(_, taken)| taken == port)
        };
        let keeps = |port: &u16| {
            let before = self.ports.range(..own.clone());
            before.into_iter().all(|(_, taken)| taken != port)
        };
        let kept = self.ports.get(own).copied().filter(keeps);
        kept.or_else(|| (FIRST_PORT..u16::MAX).find(is_free))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_conflict_moves_the_later_cache() {
        let name = |name: &str| ("acme".to_owned(), name.to_owned());
        let mut doormen = Doormen::default();
        assert_eq!(doormen.port_of(&name("a")), Some(20_000));
        doormen.ports = [
            (name("a"), 20_000),
            (name("b"), 20_000),
            (name("d"), 20_002),
        ]
        .into();
        assert_eq!(doormen.port_of(&name("a")), Some(20_000));
        assert_eq!(doormen.port_of(&name("b")), Some(20_001));
        assert_eq!(doormen.port_of(&name("c")), Some(20_001));
        assert_eq!(doormen.port_of(&name("d")), Some(20_002));
    }
}
