//! The addresses of the hosts.

use std::net::IpAddr;

use infinicache_host::simulation::Process;

/// The role of a host.
#[derive(Clone, Copy, Debug)]
pub(super) enum Role {
    Node = 1,
    Proxy,
    Client,
    Platform,
}

impl Role {
    pub(super) fn address(self, number: usize) -> IpAddr {
        [10, self as u8, (number >> 8) as u8, number as u8].into()
    }

    pub(super) fn process(self, number: usize) -> Process {
        Process::new(format!("{self:?} {number}"), self.address(number), 0)
    }
}
