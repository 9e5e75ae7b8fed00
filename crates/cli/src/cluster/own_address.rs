//! Finds the addresses under which this machine and others reach a local listener.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

/// Returns the address to give to the clients of a cache that listens on `bind`.
///
/// For a wildcard, that is the address in the network of the default route, or else in any network.
/// It is loopback if there is none, and on systems other than Linux.
pub fn announced_ip(bind: IpAddr) -> IpAddr {
    if !bind.is_unspecified() {
        return bind;
    }
    let table = |name| fs::read_to_string(format!("/proc/net/{name}")).unwrap_or_default();
    let ipv4 = own_ipv4(&table("fib_trie"), &table("route")).map(IpAddr::V4);
    let ipv6 = || own_ipv6(&table("if_inet6")).filter(|_| bind.is_ipv6());
    ipv4.or_else(|| ipv6().map(IpAddr::V6))
        .unwrap_or(Ipv4Addr::LOCALHOST.into())
}

/// Returns the address for connecting to a local listener, replacing a wildcard with loopback.
pub(super) fn reachable(mut address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        address.set_ip(IpAddr::V4(Ipv4Addr::LOCALHOST));
    }
    address
}

/// A line of `/proc/net/route`.
struct Route<'a> {
    interface: &'a str,
    network: u32,
    metric: u32,
    mask: u32,
}

impl<'a> Route<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let fields = Vec::from_iter(line.split_whitespace());
        // The kernel prints the bytes of an address as one number in the machine's byte order.
        let address = |index: usize| {
            u32::from_str_radix(fields.get(index)?, 16)
                .ok()
                .map(u32::from_be)
        };
        Some(Self {
            interface: fields.first()?,
            network: address(1)?,
            metric: fields.get(6)?.parse().ok()?,
            mask: address(7)?,
        })
    }

    fn contains(&self, address: Ipv4Addr) -> bool {
        self.mask != 0 && address.to_bits() & self.mask == self.network
    }
}

fn own_ipv4(fib_trie: &str, routes: &str) -> Option<Ipv4Addr> {
    // Each address is on the line before its type.
    let entries = fib_trie.lines().zip(fib_trie.lines().skip(1));
    let local = entries.filter(|(_, kind)| kind.trim() == "/32 host LOCAL");
    let local = local.filter_map(|(line, _)| line.rsplit(' ').next()?.parse::<Ipv4Addr>().ok());
    let routes = Vec::from_iter(routes.lines().filter_map(Route::parse));
    let defaults = routes.iter().filter(|route| route.mask == 0);
    let interface = defaults
        .min_by_key(|route| route.metric)
        .map(|route| route.interface);
    let is_on_default_route = |address| {
        let mut networks = routes
            .iter()
            .filter(|route| Some(route.interface) == interface);
        networks.any(|network| network.contains(address))
    };
    local
        .filter(|address| !address.is_loopback())
        .min_by_key(|address| (!is_on_default_route(*address), address.is_link_local()))
}

fn own_ipv6(if_inet6: &str) -> Option<Ipv6Addr> {
    let parse = |line: &str| u128::from_str_radix(line.split(' ').next()?, 16).ok();
    let mut addresses = if_inet6.lines().filter_map(parse).map(Ipv6Addr::from_bits);
    addresses.find(|address| !address.is_loopback() && !address.is_unicast_link_local())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_of_the_best_default_route_wins() {
        let local = ["127.0.0.1", "169.254.0.9", "172.17.0.1", "192.168.1.7"];
        let trie = local
            .map(|it| format!("  |-- {it}\n     /32 host LOCAL\n"))
            .concat();
        let route = |interface, network: [u8; 4], metric, mask: [u8; 4]| {
            let [network, mask] = [network, mask].map(u32::from_ne_bytes);
            format!("{interface}\t{network:08X}\t00000000\t0001\t0\t0\t{metric}\t{mask:08X}\n")
        };
        let routes = [
            "Iface\tDestination\tGateway\n".to_owned(),
            route("docker0", [0; 4], 600, [0; 4]),
            route("docker0", [172, 17, 0, 0], 0, [255, 255, 0, 0]),
            route("eth0", [0; 4], 100, [0; 4]),
            route("eth0", [192, 168, 1, 0], 0, [255, 255, 255, 0]),
        ];
        assert_eq!(own_ipv4(&trie, &routes.concat()), local[3].parse().ok());
        assert_eq!(own_ipv4(&trie, ""), local[2].parse().ok());
        assert_eq!(own_ipv4("", ""), None);
    }

    #[test]
    fn ipv6_address_is_not_local_to_a_link() {
        let table = "00000000000000000000000000000001 01 80 10 80 lo\n\
                     fe800000000000000000000000000005 04 40 20 80 eth0\n\
                     fd000000000000000000000000000005 04 40 00 80 eth0\n";
        assert_eq!(own_ipv6(table), "fd00::5".parse().ok());
    }
}
