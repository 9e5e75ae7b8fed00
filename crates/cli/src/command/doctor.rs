//! `infinicache doctor`: diagnoses a cache on a Kubernetes cluster.

use std::fmt::Write;

use anyhow::{Context, Result, bail};
use clap::Args;
use kube::Client;

use crate::{
    doctor::{
        ExamineOptions, Finding, Level, check, check_caches, examine, examine_caches,
        merge_findings,
    },
    exit, kubeconfig,
};

const EXAMPLES: &str = "  \
  infinicache doctor
  infinicache doctor --namespace cache --context production
  infinicache doctor --caches
  infinicache doctor --json | jq '.[] | select(.level == \"bad\")'

The checks are read-only, with one exception: inside the cluster, each node is
sent a wake without the secret, to verify that it is reachable and rejects the
request. The exit status is 1 if any check fails.";

#[derive(Args)]
#[command(after_help = exit::help(EXAMPLES))]
pub struct Doctor {
    /// Namespace of the cache
    #[arg(
        long,
        env = "POD_NAMESPACE",
        default_value = "infinicache",
        value_name = "NAME"
    )]
    namespace: String,

    /// Label selector for the Knative Services of the nodes
    #[arg(
        long,
        env = "INFINICACHE_SELECTOR",
        default_value = "infinicache.io/pool=default",
        value_name = "LABELS"
    )]
    selector: String,

    /// Name of the proxy's Deployment and Secret
    #[arg(long, default_value = "infinicache", value_name = "NAME")]
    name: String,

    /// Kubeconfig context to use; by default the current one
    #[arg(long, value_name = "NAME")]
    context: Option<String>,

    /// Check only the operator and all Cache resources; by default, whatever is installed
    #[arg(long, conflicts_with_all = ["selector", "name", "no_wake"])]
    caches: bool,

    /// Skip the check that wakes the nodes
    #[arg(long)]
    no_wake: bool,

    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Doctor {
    pub fn run(self) -> Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let findings = runtime.block_on(self.findings())?;
        // JSON has one finding per node, for programs. Text merges identical findings.
        let findings = if self.json {
            exit::print(&format!("{}\n", serde_json::to_string_pretty(&findings)?))?;
            findings
        } else {
            let findings = merge_findings(findings);
            exit::print(&text(&findings))?;
            findings
        };
        match count(&findings, Level::Bad) {
            0 => Ok(()),
            1 => bail!("1 check failed"),
            bad => bail!("{bad} checks failed"),
        }
    }

    async fn findings(&self) -> Result<Vec<Finding>> {
        let (config, inside) = kubeconfig::config(self.context.as_deref()).await?;
        let client = Client::try_from(config).context("invalid Kubernetes configuration")?;
        if self.caches {
            return Ok(check_caches(&examine_caches(&client).await));
        }
        let place = ExamineOptions {
            namespace: self.namespace.clone(),
            selector: self.selector.clone(),
            name: self.name.clone(),
            inside,
            wakes: !self.no_wake,
        };
        let facts = examine(&client, &place).await;
        let caches = examine_caches(&client).await;
        let mut findings = Vec::new();
        // With neither installed, these checks say what is missing.
        if facts.proxy.is_ok() || !caches.is_installed() {
            findings = check(&facts);
        }
        if caches.is_installed() {
            findings.extend(check_caches(&caches));
        }
        Ok(findings)
    }
}

fn count(findings: &[Finding], level: Level) -> usize {
    findings.iter().filter(|it| it.level == level).count()
}

/// Formats one line per finding, each followed by its advice, and then the totals.
fn text(findings: &[Finding]) -> String {
    let mut text = String::new();
    for finding in findings {
        let Finding {
            subject,
            level,
            found,
            advice,
        } = finding;
        let _ = writeln!(text, "{:8}  {subject}: {found}", level.as_str());
        if !advice.is_empty() {
            let _ = writeln!(text, "{:8}  > {advice}", "");
        }
    }
    let levels = [Level::Good, Level::Unknown, Level::Doubtful, Level::Bad];
    let counts = levels.map(|level| format!("{} {}", count(findings, level), level.as_str()));
    let _ = writeln!(text, "\n{}", counts.join(", "));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_prints_advice_below_each_finding() {
        let findings = [
            Finding::good("kubernetes", "v1.32.1"),
            Finding::bad("ingress", "not configured", "choose one"),
        ];
        let expected = "good      kubernetes: v1.32.1\n\
                        bad       ingress: not configured\n          > choose one\n\
                        \n1 good, 0 unknown, 0 doubtful, 1 bad\n";
        assert_eq!(text(&findings), expected);
    }
}
