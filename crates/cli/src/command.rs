//! The command tree. Each subcommand is one file: its arguments, and `run`.

mod bench;
#[cfg(feature = "kubernetes")]
mod cache;
mod del;
#[cfg(feature = "kubernetes")]
mod doctor;
mod front;
mod get;
mod job;
mod manifests;
#[cfg(not(feature = "kubernetes"))]
mod no_kubernetes;
mod node;
mod policy;
mod pool;
mod proxy;
mod put;
mod replay;
mod stat;
mod up;

use anyhow::Result;
use clap::{Parser, Subcommand};

use infinicache_daemon::{telemetry, traces::TraceOptions};

#[cfg(not(feature = "kubernetes"))]
use self::{no_kubernetes as cache, no_kubernetes as doctor};

/// What goes wrong. The proxy reports what a node finds wrong, in terms of objects. The command that
/// calls the API of a cluster reports what goes wrong there.
const DEFAULT_LOG: &str = "warn,infinicache_node=error,kube_client=off";

/// An in-memory cache for large objects, erasure-coded over nodes that sleep when they hold nothing.
#[derive(Parser)]
#[command(version, max_term_width = 100)]
pub struct Cli {
    /// What to log to standard error: a level, or levels by module
    #[arg(
        long,
        global = true,
        env = "INFINICACHE_LOG",
        default_value = DEFAULT_LOG,
        value_name = "FILTER"
    )]
    pub log: String,

    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// The subcommands.
#[derive(Subcommand)]
pub enum Command {
    /// Run a whole cache on this machine
    ///
    /// Starts a proxy that speaks Redis, and the nodes behind it: real
    /// processes that are started when they are needed and stopped when they
    /// hold nothing. Ctrl-C stops everything.
    Up(up::Up),

    /// Make a file the value of a key
    ///
    /// The value is coded here and sent to the nodes while it is read. Until it
    /// is whole, others read the value before; Ctrl-C leaves that one in place,
    /// and so does a file that changes as it is read.
    Put(put::Put),

    /// Write the value of a key to a file or standard output
    Get(get::Get),

    /// Delete values
    Del(del::Del),

    /// Show what is known of a value, and which nodes hold its chunks
    Stat(stat::Stat),

    /// Show the nodes, and how full they are
    Pool(pool::Pool),

    /// Show the policies that a cache follows
    Policy(policy::ShowPolicies),

    /// Start or end a job: keys with a quota and an end
    Job(job::JobCommand),

    /// Measure how fast a cache is, alone or against another
    ///
    /// Keys of its own are set, asked for, and deleted; stopped early, it leaves
    /// them behind. Requests that fail are counted, and make the command fail.
    Bench(Box<bench::Bench>),

    /// Ask a cache for what a trace says, as one that stands before something slower
    ///
    /// A GET that misses is followed by a SET of what was missed. Tells how many
    /// were hits, how long they took, and what the nodes cost meanwhile.
    Replay(Box<replay::Replay>),

    /// Write the Knative Services of a pool's nodes, as YAML
    Manifests(manifests::Manifests),

    /// Make, see, scale and delete the caches of a Kubernetes cluster, whose operator looks after them
    Cache(cache::Cache),

    /// Find out what is wrong with a cache on a Kubernetes cluster
    Doctor(doctor::Doctor),

    /// Serve Redis clients on this machine, for a cache that is elsewhere
    ///
    /// Applications connect to it with any Redis client. It sends long values to the nodes itself,
    /// and fetches them from there; the proxy is only asked where they are.
    Front(front::Front),

    /// Run a node; `up` starts its nodes with this
    #[command(hide = true)]
    Node(node::Node),

    /// Run a proxy; `up` starts its proxy with this
    #[command(hide = true)]
    Proxy(Box<proxy::Proxy>),
}

impl Cli {
    /// Runs the subcommand to its end.
    ///
    /// # Errors
    ///
    /// Whatever keeps it from doing what was asked.
    pub fn run(self) -> Result<()> {
        let traces = match &self.command {
            Command::Proxy(proxy) => &proxy.options.traces,
            _ => &TraceOptions::default(),
        };
        let _traces = telemetry::init(&self.log, traces)?;
        match self.command {
            Command::Up(up) => up.run(self.log),
            Command::Put(put) => put.run(),
            Command::Get(get) => get.run(),
            Command::Del(del) => del.run(),
            Command::Stat(stat) => stat.run(),
            Command::Pool(pool) => pool.run(),
            Command::Policy(policy) => policy.run(),
            Command::Job(job) => job.run(),
            Command::Bench(bench) => bench.run(),
            Command::Replay(replay) => replay.run(),
            Command::Manifests(manifests) => manifests.run(),
            Command::Cache(cache) => cache.run(),
            Command::Doctor(doctor) => doctor.run(),
            Command::Front(front) => front.run(),
            Command::Node(node) => node.run(),
            Command::Proxy(proxy) => proxy.run(),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_tree_is_sound() {
        Cli::command().debug_assert();
    }
}
