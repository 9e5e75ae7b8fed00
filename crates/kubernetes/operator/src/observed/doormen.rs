//! The doormen of a cluster, and which cache has which port there.

use std::collections::BTreeMap;

use kube::api::DynamicObject;

/// The first port of doormen.
const FIRST_PORT: u16 = 20_000;

/// The doormen of a cluster, and the ports that are taken there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Doormen {
    /// The addresses of those that are alive, in all families.
    pub addresses: Vec<String>,
    /// The host of each address.
    pub hosts: BTreeMap<String, String>,
    /// Which cache has which port, by namespace and name of its list of doormen.
    pub ports: BTreeMap<(String, String), u16>,
}

impl Doormen {
    /// Reads the port of one such list.
    pub fn port(slice: &DynamicObject) -> Option<u16> {
        let port = slice.data.pointer("/ports/0/port")?.as_u64()?;
        u16::try_from(port).ok()
    }

    /// The port of a cache: the one that it has, unless another had it before.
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
    fn of_two_caches_that_chose_the_same_port_at_once_one_takes_another() {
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
