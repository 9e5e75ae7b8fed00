//! The flags that make `doctor` check an installation on Kubernetes.

use anyhow::Result;
use clap::{Args, value_parser};
use infinicache_client::Name;

use crate::{
    connect::Servers,
    doctor::{Archive, Finding},
};

/// The IDs of the flags.
pub(super) const FLAGS: [&str; 11] = [
    "namespace",
    "selector",
    "name",
    "context",
    "caches",
    "no_wake",
    "hosts",
    "host_label",
    "tolerate",
    "pod_label",
    "image",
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

    /// Name of the proxy's Deployment and Secret; with --hosts, that of the Cache if there are several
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

    /// Load NAME on this many hosts at once, from the origin and then from the cache, and compare the times
    #[arg(long, value_name = "N", requires = "target", conflicts_with_all = ["caches", "no_wake"], value_parser = value_parser!(u16).range(1..=1024))]
    hosts: Option<u16>,

    /// With --hosts, use only hosts with this label; can be repeated
    #[arg(long, value_name = "KEY=VALUE", requires = "hosts", value_parser = label, hide_short_help = true)]
    host_label: Vec<(String, String)>,

    /// With --hosts, also use hosts that have a taint with this key; can be repeated
    #[arg(long, value_name = "KEY", requires = "hosts", hide_short_help = true)]
    tolerate: Vec<String>,

    /// With --hosts, a label for the pods, such as one that access.clients selects; can be repeated
    #[arg(long, value_name = "KEY=VALUE", requires = "hosts", value_parser = label, hide_short_help = true)]
    pod_label: Vec<(String, String)>,

    /// With --hosts, the image of this command; by default the one beside the proxies' image
    #[arg(long, value_name = "IMAGE", requires = "hosts", hide_short_help = true)]
    image: Option<String>,
}

fn label(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

impl Cluster {
    pub(super) fn has_hosts(&self) -> bool {
        self.hosts.is_some()
    }
}

#[cfg(not(feature = "kubernetes"))]
const UNSUPPORTED: &str =
    "this build has no Kubernetes support; rebuild with `--features kubernetes`";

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
        anyhow::ensure!(!is_required, UNSUPPORTED);
        Ok(None)
    }

    pub(super) fn pilot(
        &self,
        _: &Name,
        _: bool,
        _: &Servers,
        _: Option<&mut Archive>,
    ) -> Result<Vec<Finding>> {
        anyhow::bail!(UNSUPPORTED)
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
        let runtime = runtime()?;
        let (config, inside) = match runtime
            .block_on(crate::kubeconfig::config(self.context.as_deref()))
        {
            Err(_) if !is_required && std::env::var_os("KUBECONFIG").is_none() => return Ok(None),
            config => config?,
        };
        let findings = runtime.block_on(async {
            let client = client_of(config)?;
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

    /// Loads `name` on the hosts. With `is_named`, `--name` chooses the `Cache`.
    pub(super) fn pilot(
        &self,
        name: &Name,
        is_named: bool,
        servers: &Servers,
        archive: Option<&mut Archive>,
    ) -> Result<Vec<Finding>> {
        use anyhow::Context;

        use crate::doctor::{PilotOptions, Placement, pilot};

        let read = |path| std::fs::read(path).with_context(|| format!("cannot read {path:?}"));
        let options = PilotOptions {
            name,
            namespace: &self.namespace,
            cache: is_named.then_some(&self.name),
            placement: Placement {
                hosts: self.hosts.unwrap_or(1),
                host_labels: self.host_label.iter().cloned().collect(),
                tolerated_taints: self.tolerate.clone(),
                pod_labels: self.pod_label.iter().cloned().collect(),
                image: self.image.clone(),
            },
            authorities: servers.ca_file().map(read).transpose()?,
        };
        runtime()?.block_on(async {
            let (config, _) = crate::kubeconfig::config(self.context.as_deref()).await?;
            let client = client_of(config)?;
            let findings = pilot(&client, options).await?;
            if let Some(archive) = archive {
                archive.add_cluster(&client, &self.namespace).await;
            }
            Ok(findings)
        })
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

#[cfg(feature = "kubernetes")]
fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
}

#[cfg(feature = "kubernetes")]
fn client_of(config: kube::Config) -> Result<kube::Client> {
    let client = kube::Client::try_from(config);
    client.map_err(|error| anyhow::Error::new(error).context("invalid Kubernetes configuration"))
}
