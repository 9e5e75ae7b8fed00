//! Finds the members on which a new value survives a host.
//!
//! Only members count. A sleeping node may start on any host, so it is woken to find out.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use futures_util::future::join_all;
use infinicache_erasure::Code;
use infinicache_host::clock;
use infinicache_pool::{HostId, Member, Nodes, Usable};
use infinicache_wire::NodeClass;

use super::counts::HostCounts;

/// A host that is this full gets no chunks while a code survives on the others. The widest code
/// needs every host, so the smallest would otherwise cause evictions in a half-empty pool.
const FULL_PERCENT: u64 = 85;

/// A snapshot of the usable nodes of one class, by host.
pub struct AwakeHosts {
    usable: Vec<Usable>,
    /// The number of members on each host.
    pub all: HostCounts,
    /// The number of members on each host that is not full.
    with_space: HostCounts,
}

impl AwakeHosts {
    /// Groups the awake members of `class` by their hosts.
    pub fn of(nodes: &Nodes, class: NodeClass) -> Self {
        let usable = nodes.availability().usable_in(class);
        let mut usage = BTreeMap::<_, (u64, u64)>::new();
        let mut hosts = Vec::with_capacity(usable.len());
        for member in usable.iter().filter_map(|it| it.member.as_ref()) {
            let host = member.host();
            let (used, limit) = usage.entry(host).or_default();
            *used += member.memory.used();
            *limit += member.memory.planned() / 100 * FULL_PERCENT;
            hosts.push(host);
        }
        let has_space = |host: &_| usage[host].0 < usage[host].1;
        Self {
            usable,
            all: hosts.iter().copied().collect(),
            with_space: hosts.into_iter().filter(has_space).collect(),
        }
    }

    /// Wakes the nodes that may let more of `code` survive a host. Waits for them until `deadline`
    /// only if the value would not survive, or there are fewer members than it has chunks.
    pub async fn wake(nodes: &Nodes, class: NodeClass, code: Code, deadline: Instant) -> Self {
        let mut tried = Vec::new();
        loop {
            let hosts = Self::of(nodes, class);
            // Nodes that report no host would all be woken in vain, again and again.
            if hosts.all.hosts() == 0 && hosts.members().next().is_some() {
                return hosts;
            }
            // The pool's growth wakes memory nodes as they are needed. Nothing else wakes the second disk node of a
            // full host, so values would be evicted while it is empty.
            let counted = if class.is_memory() {
                &hosts.all
            } else {
                &hosts.with_space
            };
            let may_help = |it: &&Usable| {
                it.member.is_none()
                    && !it.doubtful
                    && !tried.contains(&it.node)
                    && counted.on(HostId::of(&it.site.host)) < code.parity()
            };
            let mut sleeping: Vec<_> = hosts.usable.iter().filter(may_help).collect();
            sleeping.sort_by_key(|it| !it.waking);
            sleeping.truncate(code.width().saturating_sub(counted.width(code.parity())));
            let now = clock::now();
            let must_wait =
                counted.surviving_code(code).is_none() || hosts.members().count() < code.width();
            let until = if must_wait { deadline } else { now };
            let ensure = |it: &&Usable| nodes.availability().ensure(it.node, until);
            join_all(sleeping.iter().map(ensure)).await;
            if sleeping.is_empty() || now >= until {
                return hosts;
            }
            tried.extend(sleeping.iter().map(|it| it.node));
        }
    }

    /// Returns the members on all hosts.
    pub fn members(&self) -> impl Iterator<Item = &Arc<Member>> {
        self.usable.iter().filter_map(|it| it.member.as_ref())
    }

    /// Returns `widest` with as many data chunks as survive a host, if any do.
    pub fn code(&self, widest: Code) -> Option<Code> {
        self.hosts_for(widest).surviving_code(widest)
    }

    /// Returns the nodes that may take a chunk of a value with `code`. All have a member.
    pub(crate) fn nodes_for(&self, code: Code) -> Vec<&Usable> {
        let hosts = self.hosts_for(code);
        let is_there = |it: &&Usable| hosts.on(it.member.as_ref().and_then(|it| it.host())) > 0;
        self.usable.iter().filter(is_there).collect()
    }

    fn hosts_for(&self, code: Code) -> &HostCounts {
        match self.with_space.surviving_code(code) {
            Some(_) => &self.with_space,
            None => &self.all,
        }
    }
}
