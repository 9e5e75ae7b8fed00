//! Emulates Knative Serving's activator for the nodes on one machine.
//!
//! A request for `/<node>/<path>` is for the node of that name. If the node has no process, the
//! activator starts one and holds the request until the process responds to `GET /healthz`. It
//! then forwards `/<path>` and streams the response back.
//!
//! After the idle window passes with no request in flight, the process gets SIGTERM and a grace
//! period. A request during that period starts a new process, so a node can have two processes,
//! as it can on Knative. A process that got SIGTERM from elsewhere is treated the same way: it
//! reports that at `GET /readyz`, which is checked before each request is forwarded.
//!
//! As on Knative, only requests count as activity. A node's link to its proxy does not.
//!
//! - [`lifecycle`]: the pure state machine for the processes of one node;
//! - [`node`]: drives that state machine with real processes and a real clock;
//! - [`process`]: watches one process until it exits;
//! - [`forward`]: forwards requests and responses;
//! - `nodes`: all nodes by name;
//! - [`status`]: the status of a node, which `status_page` serves at `GET /`;
//! - [`faults`]: fault injection for tests, which `fault_pages` controls over HTTP.

mod fault_pages;
pub mod faults;
pub mod forward;
pub mod lifecycle;
pub mod node;
mod nodes;
pub mod process;
pub mod status;
mod status_page;

use std::{collections::BTreeMap, future::Future, io, sync::Arc, time::Duration};

use axum::{Router, routing};
use tokio::{net::TcpListener, task::JoinSet, time};
use tracing::warn;

use crate::launcher::Launcher;
use lifecycle::ProcessTimings;
use node::NodeHandle;
use nodes::Activator;

/// The configuration of an activator.
#[derive(Clone, Debug)]
pub struct ActivatorConfig {
    /// The name and launcher of each node. The activator adds `PORT`, `K_SERVICE`, `K_REVISION` and
    /// `HOSTNAME` to the environment.
    pub nodes: Vec<(String, Launcher)>,
    /// The timeouts for all nodes.
    pub timing: ProcessTimings,
    /// True to serve the routes that inject [`faults`].
    pub faults: bool,
}

/// Serves `listener` until `shutdown` completes, then stops all processes.
///
/// `extra_routes` are served too. A node must not have the same name as one of them.
///
/// # Cancellation
///
/// All processes are killed.
///
/// # Errors
///
/// If the listener fails.
pub async fn serve(
    listener: TcpListener,
    config: ActivatorConfig,
    extra_routes: Router,
    shutdown: impl Future<Output = ()>,
) -> io::Result<()> {
    let mut tasks = JoinSet::new();
    let mut nodes = BTreeMap::new();
    for (name, launcher) in config.nodes {
        let (node, task) = NodeHandle::new(&name, launcher, config.timing);
        tasks.spawn(task);
        nodes.insert(name, node);
    }
    let activator = Arc::new(Activator {
        nodes,
        timing: config.timing,
    });
    let router = Router::new()
        .route("/", routing::get(status_page::serve_status))
        .fallback(forward::forward)
        .with_state(Arc::clone(&activator))
        .merge(extra_routes);
    let router = if config.faults {
        router.merge(fault_pages::pages(Arc::clone(&activator)))
    } else {
        router
    };

    tokio::select! {
        served = axum::serve(listener, router) => served?,
        () = shutdown => {}
    }

    for node in activator.nodes.values() {
        node.stop();
    }
    let ended = async { while tasks.join_next().await.is_some() {} };
    // A process that still exists this long after SIGKILL is stuck in the kernel.
    let stop_timeout = config.timing.stop_grace + Duration::from_secs(5);
    if time::timeout(stop_timeout, ended).await.is_err() {
        warn!("some node processes did not exit");
    }
    Ok(())
}
