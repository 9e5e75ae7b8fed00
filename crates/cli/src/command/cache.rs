//! `infinicache cache`: the caches of a cluster, whose operator looks after them.

mod create;
mod quotas;
mod refusal;
mod scale;
mod text;

use anyhow::{Context, Result};
use clap::{Args, Subcommand};
use infinicache_operator::caches::{self, CacheName};
use kube::Client;

use self::{create::Create, refusal::explained};
use crate::{exit, kubeconfig};

const EXAMPLES: &str = "  \
  infinicache cache create acme/media --nodes 14 --memory 1Gi
  infinicache cache status acme/media
  infinicache cache scale acme/media 30
  export REDIS_URL=$(infinicache cache credentials acme/media)";

#[derive(Args)]
#[command(after_help = exit::help(EXAMPLES))]
pub struct Cache {
    /// Which context of the kubeconfig; the current one, if not given
    #[arg(long, global = true, value_name = "NAME")]
    context: Option<String>,

    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Make a cache, and the namespace of its organisation if there is none
    Create(Create),

    /// Show all caches
    List {
        /// Of this namespace only
        #[arg(long, short, value_name = "NAME")]
        namespace: Option<String>,
    },

    /// Show how a cache is, and what is wrong with it
    Status {
        /// Which one: NAMESPACE/NAME
        cache: CacheName,
    },

    /// Let a cache have so many nodes at most
    Scale {
        /// Which one: NAMESPACE/NAME
        cache: CacheName,

        /// How many nodes
        nodes: i32,

        /// Only tell what that would mean
        #[arg(long)]
        dry_run: bool,
    },

    /// Print the URL by which applications connect, with the password
    Credentials {
        /// Which one: NAMESPACE/NAME
        cache: CacheName,
    },

    /// Delete a cache, and all that it holds
    Delete {
        /// Which one: NAMESPACE/NAME
        cache: CacheName,
    },
}

impl Cache {
    pub fn run(self) -> Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(async {
            let client = kubeconfig::client(self.context.as_deref()).await?;
            self.task.run(&client).await
        })
    }
}

impl Task {
    async fn run(self, client: &Client) -> Result<()> {
        match self {
            Self::Create(create) => create.run(client).await,
            Self::List { namespace } => {
                let caches = caches::list(client, namespace.as_deref()).await;
                exit::print(&text::list(&caches.map_err(explained)?))
            }
            Self::Status { cache } => {
                let found = caches::get(client, &cache).await;
                exit::print(&text::status(&found.map_err(explained)?))
            }
            Self::Scale {
                cache,
                nodes,
                dry_run,
            } => scale::run(client, &cache, nodes, dry_run).await,
            Self::Credentials { cache } => {
                let found = caches::credentials(client, &cache)
                    .await
                    .map_err(explained)?;
                let credentials = found.with_context(|| {
                    format!("nothing tells how to connect to {cache} yet: is there an operator?")
                })?;
                exit::print(&format!("{}\n", credentials.uri))
            }
            Self::Delete { cache } => {
                caches::delete(client, &cache).await.map_err(explained)?;
                exit::print(&format!(
                    "{cache} is deleted, and goes with all that it holds\n"
                ))
            }
        }
    }
}
