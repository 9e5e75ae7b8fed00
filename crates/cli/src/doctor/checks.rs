//! The checks, which turn facts into findings.

mod access;
mod nodes;
pub(super) mod origins;
mod platform;
mod pods;
mod proxy;
mod settings;
pub(super) mod unseen;
mod write_back;

use super::{caches, facts::Facts, finding::Finding};

/// Runs all checks. The findings are in the order in which they should be fixed.
pub fn check(facts: &Facts) -> Vec<Finding> {
    [
        facts.caches.iter().flat_map(caches::write_back).collect(),
        write_back::backlogs(facts),
        origins::failures(facts),
        platform::kubernetes(&facts.kubernetes),
        platform::serving(&facts.serving),
        platform::ingress(
            &facts.settings["config-network"],
            &facts.kourier,
            &facts.serving,
        ),
        settings::autoscaler(&facts.settings["config-autoscaler"]),
        settings::defaults(&facts.settings["config-defaults"], &facts.nodes),
        settings::features(&facts.settings["config-features"]),
        access::secret(&facts.namespace, &facts.secret_name, &facts.secret),
        access::rights(&facts.rights),
        access::policies(&facts.policies),
        pods::visible(&facts.pods, &facts.events),
        proxy::deployment(&facts.proxy, &facts.pods, &facts.events),
        proxy::node_service(&facts.node_service),
        nodes::pool(&facts.nodes),
        nodes::each(&facts.nodes, &facts.pods, &facts.events),
        nodes::idle_window(&facts.nodes, &facts.configuration),
        nodes::wakes(&facts.wakes),
    ]
    .concat()
}
