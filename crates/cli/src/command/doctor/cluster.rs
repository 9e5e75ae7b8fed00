//! The flags that make `doctor` check an installation on Kubernetes.

use anyhow::Result;
use clap::Args;

use crate::doctor::{Archive, Finding};

/// The IDs of the flags.
pub(super) const FLAGS: [&str; 6] = [
    "namespace",
    "selector",
    "name",
    "context",
    "caches",
    "no_wake",
];

#[derive(Args)]
#[command(next_help_heading = "Kubernetes")]
#[cfg_attr(not(feature = "kubernetes"), command(mut_args = hide))]
pub(super) struct Cluster {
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
}

#[cfg(not(feature = "kubernetes"))]
fn hide(flag: clap::Arg) -> clap::Arg {
    let is_own = FLAGS.contains(&flag.get_id().as_str());
    if is_own { flag.hide(true) } else { flag }
}

#[cfg(not(feature = "kubernetes"))]
impl Cluster {
    pub(super) fn findings(
        &self,
        is_required: bool,
        _merges: bool,
        _archive: Option<&mut Archive>,
    ) -> Result<Option<Vec<Finding>>> {
        anyhow::ensure!(
            !is_required,
            "this build has no Kubernetes support; rebuild with `--features kubernetes`"
        );
        Ok(None)
    }
}

#[cfg(feature = "kubernetes")]
impl Cluster {
    /// Checks the cluster, and combines identical findings if `merges`. Returns `None` if no cluster is configured,
    /// unless one `is_required`.
    pub(super) fn findings(
        &self,
        is_required: bool,
        merges: bool,
        archive: Option<&mut Archive>,
    ) -> Result<Option<Vec<Finding>>> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let (config, inside) = match runtime
            .block_on(crate::kubeconfig::config(self.context.as_deref()))
        {
            Err(_) if !is_required && std::env::var_os("KUBECONFIG").is_none() => return Ok(None),
            config => config?,
        };
        let findings = runtime.block_on(async {
            let client = kube::Client::try_from(config).map_err(|error| {
                anyhow::Error::new(error).context("invalid Kubernetes configuration")
            })?;
            let findings = self.check(&client, inside).await;
            if let Some(archive) = archive {
                archive.add_cluster(&client, &self.namespace).await;
            }
            anyhow::Ok(findings)
        })?;
        Ok(Some(if merges {
            crate::doctor::merge_findings(findings)
        } else {
            findings
        }))
    }

    async fn check(&self, client: &kube::Client, inside: bool) -> Vec<Finding> {
        use crate::doctor::{ExamineOptions, Level, check, check_caches, examine, examine_caches};

        if self.caches {
            return check_caches(&examine_caches(client).await);
        }
        let place = ExamineOptions {
            namespace: self.namespace.clone(),
            selector: self.selector.clone(),
            name: self.name.clone(),
            inside,
            wakes: !self.no_wake,
        };
        let facts = examine(client, &place).await;
        let caches = examine_caches(client).await;
        let mut findings = Vec::new();
        // With neither installed, these checks say what is missing.
        if facts.proxy.is_ok() || !caches.is_installed() {
            findings = check(&facts);
        }
        if caches.is_installed() {
            let of_caches = check_caches(&caches);
            // Knative's flags can suit the plain manifests, but not a `Cache`.
            findings.retain(|own| {
                own.level != Level::Good
                    || of_caches.iter().all(|other| other.subject != own.subject)
            });
            findings.extend(of_caches);
        }
        findings
    }
}
