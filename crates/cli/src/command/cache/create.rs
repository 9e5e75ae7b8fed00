//! `infinicache cache create`: creates a `Cache` resource and, if necessary, its namespace.

use anyhow::Result;
use clap::Args;
use infinicache_daemon::ByteSize;
use infinicache_operator::{
    caches::{
        self, CacheName, organisation,
        quota::{self, Quota},
    },
    resource::{
        CacheSpec,
        nodes::{Runtime, Survive},
    },
};
use kube::Client;

use super::{quotas, refusal::explain_api_error};
use crate::exit;

/// The basic settings of a new cache. Use `kubectl edit` for the others.
#[derive(Args)]
pub(super) struct Create {
    /// The cache, as NAMESPACE/NAME
    cache: CacheName,

    /// Maximum number of nodes
    #[arg(long, default_value_t = 14, value_name = "N")]
    nodes: i32,

    /// Memory per node
    #[arg(long, default_value = "1Gi", value_name = "QUANTITY")]
    memory: String,

    /// Number of data chunks that a large value is split into
    #[arg(long, default_value_t = 10, value_name = "N")]
    data: i32,

    /// Number of parity chunks, which is the number of simultaneous node failures tolerated
    #[arg(long, default_value_t = 2, value_name = "N")]
    parity: i32,

    /// Failures that the code is chosen for; by default nodes
    #[arg(long, ignore_case = true, value_name = "FAILURE")]
    survive: Option<Survive>,

    /// Kind of object that runs a node; by default knative
    #[arg(long, ignore_case = true)]
    runtime: Option<Runtime>,

    /// Memory quota for a newly created namespace; by default what this cache needs
    #[arg(long, value_name = "SIZE")]
    quota: Option<ByteSize>,

    /// Create the namespace without a quota
    #[arg(long, conflicts_with = "quota")]
    no_quota: bool,
}

impl Create {
    fn spec(&self) -> CacheSpec {
        let mut spec = CacheSpec::default();
        spec.nodes.max = self.nodes;
        spec.nodes.memory.clone_from(&self.memory);
        spec.code.data = self.data;
        spec.code.parity = self.parity;
        spec.code.survive = self.survive;
        spec.nodes.runtime = self.runtime;
        spec
    }

    pub(super) async fn run(self, client: &Client) -> Result<()> {
        let (cache, spec) = (&self.cache, self.spec());
        // The API would refuse this too, but only after the namespace has been created.
        let width = self.data.saturating_add(self.parity);
        anyhow::ensure!(
            self.nodes >= width || self.survive == Some(Survive::Host) && self.nodes > self.parity,
            "--nodes {}: the maximum must be at least --data + --parity, which is {width}. A new cache \
             starts with fewer nodes automatically; for a smaller maximum, lower --data",
            self.nodes
        );
        let quota = match self.quota {
            Some(ByteSize(memory)) => Some(Quota {
                memory,
                is_computed: false,
            }),
            None => Quota::of(&spec).filter(|_| !self.no_quota),
        };
        let is_new = organisation::create_namespace(client, &cache.namespace, quota).await;
        if is_new.map_err(explain_api_error)? {
            exit::notice(format_args!("created namespace {}", cache.namespace));
        }
        let shortfalls = quota::shortfalls(client, cache, &spec).await;
        caches::create(client, cache, spec)
            .await
            .map_err(explain_api_error)?;
        let raised = quotas::fit(client, &cache.namespace, shortfalls, false).await;
        exit::print(&format!(
            "{raised}created {cache}. To wait until it is ready: kubectl -n {} wait cache/{} --for=condition=Ready\n",
            cache.namespace, cache.name
        ))
    }
}
