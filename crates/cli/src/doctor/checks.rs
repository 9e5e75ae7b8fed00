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

use self::unseen::Checked;
use super::{caches, content::Content, facts::Facts, finding::Finding};

/// Runs all checks. The findings are in the order in which they should be fixed.
pub fn check(facts: &Facts) -> Vec<Finding> {
    let content = |report| Content::from_report(report).findings("the cache");
    let checks: [Checked; _] = [
        Ok(facts.caches.iter().flat_map(caches::write_back).collect()),
        Ok(write_back::backlogs(facts)),
        Ok(origins::failures(facts)),
        Ok(Vec::from_iter(facts.report.iter().flat_map(content))),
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
        Ok(access::rights(&facts.rights)),
        access::policies(&facts.policies),
        Ok(pods::visible(&facts.pods, &facts.events)),
        proxy::deployment(&facts.proxy, &facts.pods, &facts.events),
        proxy::node_service(&facts.node_service),
        nodes::pool(&facts.nodes),
        Ok(nodes::each(&facts.nodes, &facts.pods, &facts.events)),
        nodes::idle_window(&facts.nodes, &facts.configuration),
        Ok(nodes::wakes(&facts.wakes)),
    ];
    let findings = |checked: Checked| checked.unwrap_or_else(|finding| vec![finding]);
    checks.into_iter().flat_map(findings).collect()
}
