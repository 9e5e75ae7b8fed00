//! `infinicache cache create`.

use anyhow::Result;
use clap::Args;
use infinicache_daemon::ByteSize;
use infinicache_operator::{
    caches::{
        self, CacheName, organisation,
        quota::{self, Quota},
    },
    resource::CacheSpec,
};
use kube::Client;

use super::{quotas, refusal::explained};
use crate::exit;

/// What the cache is to be like. All else is written with `kubectl edit`.
#[derive(Args)]
pub(super) struct Create {
    /// Which one: NAMESPACE/NAME
    cache: CacheName,

    /// Most nodes that it may grow to
    #[arg(long, default_value_t = 14, value_name = "N")]
    nodes: i32,

    /// Memory of a node
    #[arg(long, default_value = "1Gi", value_name = "QUANTITY")]
    memory: String,

    /// Data chunks of a large value
    #[arg(long, default_value_t = 10, value_name = "N")]
    data: i32,

    /// Parity chunks of a value: how many nodes may be lost at once
    #[arg(long, default_value_t = 2, value_name = "N")]
    parity: i32,

    /// Memory that all pods of a new namespace may request; what this cache takes, if not given
    #[arg(long, value_name = "SIZE")]
    quota: Option<ByteSize>,

    /// Make the namespace without a quota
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
        spec
    }

    pub(super) async fn run(self, client: &Client) -> Result<()> {
        let (cache, spec) = (&self.cache, self.spec());
        // The API would refuse this too, but only after the namespace has been created.
        let width = self.data.saturating_add(self.parity);
        anyhow::ensure!(
            self.nodes >= width,
            "--nodes {}: the maximum must be at least --data + --parity, which is {width}. A new cache \
             starts with fewer nodes by itself; for a smaller maximum, lower --data",
            self.nodes
        );
        let quota = match self.quota {
            Some(ByteSize(memory)) => Some(Quota {
                memory,
                is_computed: false,
            }),
            None => Quota::of(&spec).filter(|_| !self.no_quota),
        };
        let is_new = organisation::found(client, &cache.namespace, quota).await;
        if is_new.map_err(explained)? {
            exit::say(format_args!("namespace {} made", cache.namespace));
        }
        let shortfalls = quota::shortfalls(client, cache, &spec).await;
        caches::create(client, cache, spec)
            .await
            .map_err(explained)?;
        let raised = quotas::fit(client, &cache.namespace, shortfalls, false).await;
        exit::print(&format!(
            "{raised}{cache} is being made: `kubectl -n {} wait cache/{} --for=condition=Ready` tells when it serves\n",
            cache.namespace, cache.name
        ))
    }
}
