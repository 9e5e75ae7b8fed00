//! The command tree. Each subcommand has one file, with its arguments and a `run` method.

mod bench;
#[cfg(feature = "kubernetes")]
mod cache;
mod cached;
mod completions;
mod del;
mod doctor;
mod down;
mod evict;
mod flush;
mod front;
mod get;
mod job;
mod ls;
mod manifests;
#[cfg(not(feature = "kubernetes"))]
mod no_kubernetes;
mod node;
mod pin;
mod policy;
mod pool;
mod proxy;
mod put;
mod replay;
mod stat;
mod target;
mod up;
mod wait;
mod warm;

use anyhow::Result;
use clap::{CommandFactory, Parser, Subcommand};

use infinicache_daemon::{telemetry, traces::TraceOptions};
use infinicache_proxy::flag_groups;

#[cfg(not(feature = "kubernetes"))]
use self::no_kubernetes as cache;
use crate::help;

/// The default log filter. Warnings from nodes and the Kubernetes client are hidden, because the
/// proxy and the commands report the same problems with more context. The progress of the final
/// backup and flush is shown.
const DEFAULT_LOG: &str = "warn,infinicache_node=error,kube_client=off,infinicache_parking::final_backup=info,infinicache_write_back=info";

/// An erasure-coded in-memory cache for large objects, with nodes that scale to zero when empty
#[derive(Parser)]
#[command(version, max_term_width = 100, mut_subcommands = help::with_unwrapped_examples, defer(help::with_grouped_commands))]
pub struct Cli {
    /// Log filter: a level, or per-module levels. Logs are written to standard error
    #[arg(
        long,
        global = true,
        env = "INFINICACHE_LOG",
        default_value = DEFAULT_LOG,
        hide_short_help = true,
        value_name = "FILTER"
    )]
    pub log: String,

    /// The subcommand to run.
    #[command(subcommand)]
    pub command: Command,
}

/// The subcommands.
#[derive(Subcommand)]
pub enum Command {
    /// Run a complete cache on this machine
    ///
    /// Starts a proxy that serves Redis clients. Its nodes are separate processes,
    /// which start on demand and stop when they hold no data. Press Ctrl-C to stop
    /// the cache.
    #[command(mut_args = flag_groups::group)]
    Up(Box<up::Up>),

    /// Stop the cache that `up --detach` has started
    ///
    /// It returns once the cache has flushed its writes and stopped, and shows the
    /// progress. Interrupting or repeating it loses nothing.
    Down(down::Down),

    /// Upload a file or a directory, to a key or a bucket
    ///
    /// Readers see the previous value of a key until its upload is complete.
    /// Ctrl-C leaves the previous value in place, and so does a file that changes
    /// while it is read.
    ///
    /// Each file of a directory is stored as KEY/PATH. Symbolic links are followed;
    /// special files are not stored. A model replaces the other forms of its weights.
    Put(put::Put),

    /// Download a model, an object or a value to a directory, a file or standard output
    Get(get::Get),

    /// Fetch a model, or the objects under a prefix, from their origin into the cache
    ///
    /// Pages that are already cached are not fetched again. A web server has no
    /// listing, so name each of its objects.
    Warm(warm::Warm),

    /// List or remove the pins that `warm --pin` has added
    Pin(pin::PinCommand),
    /// Wait until the origin of a write-back bucket has all writes so far
    ///
    /// It deletes nothing, unless --confirm, --skip-lost or --discard-held is given.
    Flush(flush::Flush),

    /// Wait until a trainer publishes a step, and print its number
    ///
    /// The Python package publishes each model that it saves with `keep`. Fetch the
    /// step with `get`. After --timeout, the command exits with status 6.
    Wait(wait::Wait),

    /// List keys, a bucket's objects or a model's files, with their sizes
    ///
    /// With a name, it also lists what only the origin has.
    /// Keys are sorted. Listing does not count as an access for eviction, and does
    /// not load values from the backing store.
    Ls(ls::Ls),

    /// Delete keys, by name or by prefix; an origin changes only with --origin
    Del(del::Del),

    /// List the cached models and prefixes, with their size and state
    ///
    /// It lists what has been read or written here, and asks no origin. To compare
    /// a model or a directory with its origin, use `stat`. Gated and private models
    /// are named only if HF_TOKEN may read them.
    Cached(cached::Cached),

    /// Free the memory of a model or a prefix, and leave its origin alone
    ///
    /// The next read fetches it again. A model goes with all its revisions. Pinned
    /// content, unflushed writes and values without an origin stay, and the command
    /// then exits with status 5. To delete something, use `del`.
    Evict(evict::Evict),

    /// Show the size and state of a key, a directory or a model, and how much is cached
    Stat(stat::Stat),

    /// Show the state and memory usage of each node
    Pool(pool::Pool),

    /// Show the policies that are in effect
    Policy(policy::ShowPolicies),

    /// Start or end a job: a key prefix with a quota and an expiry time
    Job(job::JobCommand),

    /// Measure the throughput and latency of a cache, or compare two servers
    ///
    /// It writes, reads and finally deletes its own keys; if interrupted, it leaves
    /// them behind. Every combination of size, mix, keys, connections and pipeline
    /// is measured. The command fails if any request does.
    Bench(Box<bench::Bench>),

    /// Replay a request trace against a cache
    ///
    /// A GET that misses is followed by a SET, as in a cache in front of slower
    /// storage. Reports the hit rate, the latency and the cost of the nodes.
    Replay(Box<replay::Replay>),

    /// Print the Knative Service manifests for a pool of nodes, as YAML
    Manifests(manifests::Manifests),

    /// Create, inspect, scale and delete caches that the Kubernetes operator manages
    #[cfg_attr(not(feature = "kubernetes"), command(hide = true))]
    Cache(cache::Cache),

    /// Check that a cache works, and measure how fast it serves a model
    ///
    /// It checks the nodes, the buckets' origins and the mirror. With NAME, it also
    /// reads up to 1 GiB of that, and says what limits the speed.
    Doctor(Box<doctor::Doctor>),

    /// Run a sidecar that serves local Redis clients from a remote cache
    ///
    /// Applications connect to it with any Redis client. It transfers large values directly to and
    /// from the nodes, and asks the proxy only where they are.
    #[command(mut_args = flag_groups::group)]
    Front(Box<front::Front>),

    /// Print a shell completion script
    Completions(completions::Completions),

    /// Run one cache node, as on a machine without Kubernetes
    #[command(hide = true)]
    Node(node::Node),

    /// Run one proxy, as on a machine without Kubernetes
    #[command(hide = true)]
    #[command(mut_args = flag_groups::group)]
    Proxy(Box<proxy::Proxy>),
}

impl Cli {
    /// Runs the subcommand to completion.
    ///
    /// # Errors
    ///
    /// If logging cannot be initialized, or the subcommand fails.
    pub fn run(self) -> Result<()> {
        let traces = match &self.command {
            Command::Proxy(proxy) => &proxy.options.traces,
            _ => &TraceOptions::default(),
        };
        let _traces = telemetry::init(&self.log, traces)?;
        match self.command {
            Command::Up(up) => up.run(self.log),
            Command::Down(down) => down.run(),
            Command::Put(put) => put.run(),
            Command::Get(get) => get.run(),
            Command::Warm(warm) => warm.run(),
            Command::Pin(pin) => pin.run(),
            Command::Flush(flush) => flush.run(),
            Command::Wait(wait) => wait.run(),
            Command::Ls(ls) => ls.run(),
            Command::Del(del) => del.run(),
            Command::Cached(cached) => cached.run(),
            Command::Evict(evict) => evict.run(),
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
            Command::Completions(completions) => completions.run(&Self::command()),
            Command::Node(node) => node.run(),
            Command::Proxy(proxy) => proxy.run(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_tree_is_valid() {
        Cli::command().debug_assert();
    }
}
