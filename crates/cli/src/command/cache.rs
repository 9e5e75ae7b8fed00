//! `infinicache cache`: manages the `Cache` resources of a Kubernetes cluster.

mod create;
mod preview;
mod quotas;
mod refusal;
mod scale;
mod text;

use anyhow::{Context, Result};
use clap::{Args, Subcommand};
use infinicache_operator::caches::{self, CacheName};
use kube::Client;

use self::{create::Create, preview::Preview, refusal::explain_api_error};
use crate::{exit, kubeconfig};

const EXAMPLES: &str = "  \
  infinicache cache create acme/media --nodes 14 --memory 1Gi
  infinicache cache preview --capacity 140GB --hosts 16 --host-memory 256Gi
  infinicache cache status acme/media
  infinicache cache scale acme/media 30
  export REDIS_URL=$(infinicache cache credentials acme/media)";

#[derive(Args)]
#[command(after_help = exit::help(EXAMPLES))]
pub struct Cache {
    /// Kubeconfig context to use; by default the current one
    #[arg(long, global = true, value_name = "NAME")]
    context: Option<String>,

    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    #[command(flatten)]
    OnCluster(Task),

    /// Show the pods, memory and bandwidth of a cache with a given spec.capacity. Needs no cluster
    Preview(Preview),
}

#[derive(Subcommand)]
enum Task {
    /// Create a cache, and its namespace if that does not exist
    Create(Create),

    /// List caches
    List {
        /// List only the caches in this namespace
        #[arg(long, short, value_name = "NAME")]
        namespace: Option<String>,
    },

    /// Show the status and conditions of a cache
    Status {
        /// The cache, as NAMESPACE/NAME
        cache: CacheName,
    },

    /// Set the maximum number of nodes of a cache
    Scale {
        /// The cache, as NAMESPACE/NAME
        cache: CacheName,

        /// New maximum number of nodes
        nodes: i32,

        /// Print the effects without changing anything
        #[arg(long)]
        dry_run: bool,
    },

    /// Print the connection URL of a cache, including its password
    Credentials {
        /// The cache, as NAMESPACE/NAME
        cache: CacheName,
    },

    /// Delete a cache and all its data
    Delete {
        /// The cache, as NAMESPACE/NAME
        cache: CacheName,
    },
}

impl Cache {
    pub fn run(self) -> Result<()> {
        let task = match self.action {
            Action::OnCluster(task) => task,
            Action::Preview(preview) => return exit::print(&preview.text()?),
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(async {
            let client = kubeconfig::client(self.context.as_deref()).await?;
            task.run(&client).await
        })
    }
}

impl Task {
    async fn run(self, client: &Client) -> Result<()> {
        match self {
            Self::Create(create) => create.run(client).await,
            Self::List { namespace } => {
                let caches = caches::list(client, namespace.as_deref()).await;
                exit::print(&text::list(&caches.map_err(explain_api_error)?))
            }
            Self::Status { cache } => {
                let found = caches::get(client, &cache).await;
                exit::print(&text::status(&found.map_err(explain_api_error)?))
            }
            Self::Scale {
                cache,
                nodes,
                dry_run,
            } => scale::run(client, &cache, nodes, dry_run).await,
            Self::Credentials { cache } => {
                let found = caches::credentials(client, &cache)
                    .await
                    .map_err(explain_api_error)?;
                let credentials = found.with_context(|| {
                    format!("{cache} has no credentials yet; check that the operator is running")
                })?;
                exit::print(&format!("{}\n", credentials.uri))
            }
            Self::Delete { cache } => {
                caches::delete(client, &cache)
                    .await
                    .map_err(explain_api_error)?;
                exit::print(&format!("{cache} is being deleted with all its data\n"))
            }
        }
    }
}
