//! The operator binary, which reconciles caches until it receives a termination signal.
//! `infinicache-operator doorman` runs the doorman for hibernated caches instead.
#![forbid(unsafe_code)]

use std::{future::pending, sync::Arc, time::Duration};

use anyhow::Context as _;
use infinicache_daemon::{files, signals, telemetry, variables};
use infinicache_doorman::Lobby;
use infinicache_operator::{
    Context, client,
    controller::{self, Scope},
    doorman,
    election::Election,
    metrics,
    proxies::ClusterProxies,
    roster,
    settings::{OperatorCommand, Program},
};
use infinicache_socket::Listener;
use kube::{Client, Config};
use tokio::time;
use tokio_util::sync::CancellationToken;
use tracing::info;

/// How long a stopping doorman keeps accepting connections while it is removed from the endpoints.
const DEREGISTRATION_DELAY: Duration = Duration::from_secs(20);

/// How long it then keeps serving established connections.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(35);

#[tokio::main(worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    let Program {
        settings,
        namespaces,
        admin_port,
        lease,
        pod_name,
        other,
    } = variables::parse().unwrap_or_else(|error| error.exit());
    telemetry::init_from_env()?;
    files::raise_limit();
    let stopped = signals::stop()?;
    let config = Config::infer()
        .await
        .context("cannot find the Kubernetes API: run in a pod or provide a kubeconfig")?;
    let client =
        client::with_timeouts(config.clone()).context("invalid Kubernetes configuration")?;
    let admin = doorman::listen_on_all(admin_port).await;
    let admin = admin.with_context(|| format!("cannot listen on port {admin_port}"))?;
    if let Some(OperatorCommand::Doorman) = other {
        if let Some(pod) = pod_name {
            tokio::spawn(roster::run(client.clone(), settings.namespace, pod));
        }
        run_doorman(client, admin, stopped).await;
        return Ok(());
    }
    let scope = if namespaces.is_empty() {
        Scope::Cluster
    } else {
        Scope::Namespaces(namespaces)
    };
    info!(version = settings.version, ?scope, "operator started");
    let mut context = Context::new(client, ClusterProxies::default(), settings);
    context.watch_client =
        client::for_watches(config).context("invalid Kubernetes configuration")?;
    let pages = metrics::routes(context.metrics.clone());
    tokio::spawn(infinicache_daemon::pages::serve(
        Arc::new(admin),
        pages,
        pending(),
    ));
    if lease == "none" {
        controller::run(context, scope, stopped).await;
    } else {
        // A restarted container keeps its pod name, so add a random suffix.
        let random = getrandom::u64()
            .map_err(|error| anyhow::anyhow!("cannot generate a random number: {error}"))?;
        let identity = format!(
            "{}_{random:016x}",
            pod_name.as_deref().unwrap_or("operator")
        );
        let (client, namespace) = (context.client.clone(), &context.settings.namespace);
        let election = Election::new(client, namespace, &lease, identity);
        reconcile_while_leading(election, &context, &scope, stopped).await;
    }
    info!("operator stopped");
    Ok(())
}

/// Reconciles caches while this replica is the leader, until `stopped` completes.
async fn reconcile_while_leading(
    election: Election,
    context: &Context<ClusterProxies>,
    scope: &Scope,
    stopped: impl Future<Output = ()> + Send + 'static,
) {
    /// Clears the metrics of caches when a term ends, which may be by cancellation.
    struct Term<'a>(&'a metrics::OperatorMetrics);

    impl Drop for Term<'_> {
        fn drop(&mut self) {
            self.0.forget_caches();
        }
    }

    let stop = CancellationToken::new();
    let stopping = stop.clone();
    tokio::spawn(async move {
        stopped.await;
        stopping.cancel();
    });
    let term = || async {
        let _term = Term(&context.metrics);
        let shutdown = stop.clone().cancelled_owned();
        controller::run(context.clone(), scope.clone(), shutdown).await;
    };
    election.run(&stop, term).await;
}

/// Runs the doorman until `stopped` completes, then drains its connections.
async fn run_doorman(client: Client, admin: Listener, stopped: impl Future<Output = ()>) {
    info!("doorman started");
    let lobby = Lobby::default();
    let deregistered = async {
        stopped.await;
        time::sleep(DEREGISTRATION_DELAY).await;
    };
    tokio::select! {
        biased;
        () = deregistered => {}
        () = doorman::run(client, admin, lobby.clone()) => {}
    }
    let _ = time::timeout(DRAIN_TIMEOUT, lobby.drained()).await;
    info!("doorman stopped");
}
