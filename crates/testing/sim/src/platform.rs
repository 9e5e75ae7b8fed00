//! Simulates Kubernetes and Knative: starts proxy and node processes, and routes wakes to nodes.

use std::{
    mem,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use clap::Parser;
use infinicache_engine::Budget;
use infinicache_host::{
    clock,
    simulation::{Process, range},
    task,
};
use infinicache_node::{Node, config::memory_for_disk};
use infinicache_platform::ObservedPod;
use infinicache_policy::parse_delay;
use infinicache_proxy::replica::{ReplicaOptions, run_with_witness};
use infinicache_remote::{LeaderClient, ProxyOptions};
use infinicache_socket::simulation::{
    Listener, SimulatedStream, connect, connections, partition, register_name, sever, switch_off,
};
use infinicache_wire::Secret;
use tokio::{io::copy_bidirectional, time::sleep};
use tokio_util::sync::CancellationToken;
use tracing::info;

use crate::{
    draw::chance,
    history::{BUCKET, KEPT_BUCKET, PLAIN_BUCKET, now},
    scenario::{Directed, Faults},
    successor,
    swarm::Theme,
    world::{
        ADMIN, Instance, NODES, PEERS, REDIS, Run, S3, WAKES, World, instance_address, name_of,
        run_address, service,
    },
};

/// Maximum number of concurrent proxy processes.
pub(crate) const MAX_PROXIES: usize = 3;

const SECRET: &str = "the secret of the simulation";

/// The DNS name at which replicas discover each other.
pub(crate) const PROXIES: &str = "proxies:6383";

/// The DNS name at which nodes find a proxy once the one that woke them is gone.
const LEADERS: &str = "proxies:6379";

/// How long a [`leader_client`] waits for the next leader.
const FAILOVER_WAIT: Duration = Duration::from_secs(15);

#[derive(Parser)]
pub(crate) struct ProxyFlags {
    #[command(flatten)]
    pub(crate) options: ReplicaOptions,
}

/// Starts the background tasks that route wakes and restart crashed proxies.
pub(crate) fn start(world: &Arc<World>) {
    task::spawn(restart_crashed(world.clone()));
    for name in 0..world.swarm.names {
        let process = Process::new("platform".into(), service(name), 0);
        let address = SocketAddr::new(service(name), 80);
        let listener = Listener::bind(address).expect("each node has a unique address");
        let world = world.clone();
        process.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                task::spawn(forward(world.clone(), name, stream));
            }
        });
    }
}

/// Forwards a wake to a node's instance, starting one if needed. Drops 5% of wakes.
async fn forward(world: Arc<World>, name: usize, mut stream: SimulatedStream) {
    if chance(5) {
        return;
    }
    let host = world.swarm.host(name);
    if host.is_some_and(|it| world.state().dead_hosts.contains(&it)) {
        // Longer than any wake waits.
        return sleep(Duration::from_secs(20)).await;
    }
    world.state().woken_at.insert(name, now());
    let current = world.state().current[name].clone();
    let instance = match current {
        Some(instance) => instance,
        None => {
            let instance = start_node(&world, name);
            sleep(Duration::from_millis(range(50, 400))).await;
            instance
        }
    };
    let address = SocketAddr::new(instance.process.address(), WAKES);
    if let Ok(mut node) = connect(address).await {
        let _ = copy_bidirectional(&mut stream, &mut node).await;
    }
}

/// Starts an instance of a node, which receives that node's wakes from now on.
pub(crate) fn start_node(world: &Arc<World>, name: usize) -> Instance {
    let id = {
        let mut state = world.state();
        state.made_instances += 1;
        state.made_instances
    };
    let address = instance_address(id);
    let instance = Instance {
        id,
        name,
        process: Process::new(format!("node {id} of {}", name_of(name)), address, 0),
        term: CancellationToken::new(),
        inside: Arc::default(),
    };
    {
        let mut state = world.state();
        state.current[name] = Some(instance.clone());
        state.instances.insert(id, instance.clone());
        for (run, cut) in &state.cuts {
            if *cut == name {
                partition(run_address(*run), address);
            }
        }
    }
    info!(instance = id, name, "the platform starts a node");
    let memory = world.state().new_node_memory;
    let flags = [
        "node".to_owned(),
        format!("--name={}", name_of(name)),
        format!("--port={WAKES}"),
        format!("--listen-address={address}"),
        "--direct-port=9000".into(),
        format!("--memory={}B", memory.unwrap_or(world.swarm.node_memory)),
        format!("--secret={SECRET}"),
        format!("--pod=pod-{id}"),
        format!("--drain={}", world.swarm.drain),
    ];
    let mut config = infinicache_node::Config::parse_from(flags);
    config.host.extend(world.swarm.host(name));
    if world.has_gateway && world.directed.is_none() && world.plan.is_none() && id.is_multiple_of(4)
    {
        // So that links are refused and taken back during faults.
        config.max_clients = Some(2);
    }
    if world.swarm.has_disk(name) {
        config.device = Some(world.drives.create_file(name));
        config.disk = format!("{}B", world.swarm.node_disk).parse().ok();
        config.memory = config.disk.map(memory_for_disk);
    }
    let (world, ending) = (world.clone(), instance.clone());
    instance.process.spawn(async move {
        let term = ending.term.clone().cancelled_owned();
        let running = async {
            let node = Node::bind(config).await?;
            let _ = ending.inside.set(node.local_link());
            node.run(Box::pin(term)).await
        };
        if let Err(error) = running.await {
            world.violation(format!("node {} failed: {error:#}", ending.id));
        }
        kill_node(&world, &ending);
    });
    instance
}

/// Kills an instance.
pub(crate) fn kill_node(world: &World, instance: &Instance) {
    info!(instance = instance.id, "node stopped");
    {
        let mut state = world.state();
        state.instances.remove(&instance.id);
        let current = &mut state.current[instance.name];
        current.take_if(|it| it.id == instance.id);
    }
    instance.process.kill();
}

/// Stops an instance as the scheduler does for a pod of higher priority.
pub(crate) fn preempt(world: &World, instance: &Instance) {
    info!(instance = instance.id, "a node is preempted");
    let pod = ObservedPod {
        is_urgent: true,
        ..ObservedPod::default()
    };
    terminate(world, instance, pod);
}

/// Stops an instance as a drain does, at a time when its handover has at most two seconds left.
pub(crate) fn evict_late(world: &World, instance: &Instance) {
    info!(instance = instance.id, "a node is evicted");
    let pod = ObservedPod {
        is_evicted: true,
        killed_at_ms: Some(clock::unix_ms() + range(58_000, 62_000)),
        ..ObservedPod::default()
    };
    terminate(world, instance, pod);
}

/// Shows the proxies that the pod of `instance` terminates in the way that `pod` has, and sends SIGTERM.
fn terminate(world: &World, instance: &Instance, pod: ObservedPod) {
    let pod = ObservedPod {
        node: name_of(instance.name),
        leaving: true,
        ..pod
    };
    let name = format!("pod-{}", instance.id);
    let state = world.state();
    state
        .observation
        .send_modify(|it| drop(it.pods.insert(name, pod)));
    instance.term.cancel();
}

/// Kills an instance and powers off its host.
pub(crate) fn switch_node_off(world: &World, instance: &Instance) {
    switch_off(instance.process.address());
    kill_node(world, instance);
}

/// Starts a proxy process in addition to the existing ones.
pub(crate) fn start_proxy(world: &Arc<World>) -> Run {
    let id = {
        let mut state = world.state();
        state.made_runs += 1;
        state.made_runs
    };
    let address = run_address(id);
    // A new proxy's clock may be behind. That is safe once a leader has stored the time on nodes.
    let skew = if world.history().was_led() {
        range(0, world.swarm.skew + 1)
    } else {
        0
    };
    let run = Run {
        id,
        process: Process::new(format!("proxy {id}"), address, -(skew as i64)),
        started: now(),
        front_mode: world.link_modes[0],
        term: CancellationToken::new(),
    };
    world.state().runs.insert(id, run.clone());
    info!(run = id, "the platform starts a proxy");
    let class = |name| {
        if world.swarm.has_disk(name) {
            "disk"
        } else {
            "memory"
        }
    };
    let nodes = (0..world.swarm.names)
        .map(|name| format!("{}/{}=http://{}", class(name), name_of(name), service(name)));
    let flags = [
        "proxy".to_owned(),
        format!("--listen={address}:{REDIS}"),
        format!("--node-listen={address}:{NODES}"),
        format!("--admin-listen={address}:{ADMIN}"),
        format!("--nodes={}", nodes.collect::<Vec<_>>().join(",")),
        format!("--data={}", world.swarm.data),
        format!("--parity={}", world.swarm.parity),
        format!("--node-memory={}B", world.swarm.node_memory),
        format!("--secret={SECRET}"),
        format!("--encrypt-links={}", world.link_modes[id as usize % 2]),
        // The lease setting may change between restarts.
        format!("--lease={}s", range(2, 4)),
        "--node-lost-after=6s".into(),
        format!("--node-dead-after={}", world.swarm.dead_after),
        format!("--recovery-deadline={}", world.swarm.recovery_deadline),
        format!("--wake-deadline={}", world.swarm.wake_deadline),
        "--predecessor=unknown".into(),
        "--straggler-deadline=1s".into(),
        "--reencode-after=20s".into(),
        "--small-value-max=4KiB".into(),
        format!(
            "--hot-cache-bytes={}",
            if world.swarm.has_hot_cache {
                "4MiB"
            } else {
                "0B"
            }
        ),
        // Simulated clients read too rarely for the default.
        format!("--lease-threshold={}", u8::from(world.swarm.has_hot_cache)),
        "--scrub-bytes-per-second=100KiB".into(),
    ];
    let replica_flags = [
        format!("--peers={PROXIES}"),
        format!("--peer-listen={address}:{PEERS}"),
        format!("--advertise={address}:{NODES},{LEADERS}"),
    ];
    let replica_flags = replica_flags.into_iter().filter(|_| world.has_replicas());
    let gateway_flags = gateway_flags(world)
        .into_iter()
        .filter(|_| world.has_gateway);
    let flags = flags.into_iter().chain(replica_flags).chain(gateway_flags);
    let mut options = ProxyFlags::parse_from(flags).options;
    let mut observations = world.state().observation.subscribe();
    if !observations.borrow().pods.is_empty() {
        observations.mark_changed();
    }
    options.proxy.discovery.observations = Some(observations);
    // Simulated clients time out sooner than real ones.
    options.proxy.scale_up_wait = Duration::from_secs(3);
    options.proxy.survive_host = world.state().survives_host;
    if matches!(world.directed, None | Some(Directed::WeakPromotion)) && !id.is_multiple_of(2) {
        // So that unread values move to disk during faults.
        options.proxy.tiers.demote_after = Duration::from_secs(4);
    }
    if world.swarm.is_elastic {
        options.proxy.min_nodes = Some(0);
        options.proxy.consolidate_after = Duration::from_secs(2);
    }
    if let (Some(store), Some(bucket)) = (world.swarm.store, &world.bucket) {
        let tiers = &mut options.proxy.tiers;
        tiers.bucket = Some(Arc::new(bucket.clone()));
        tiers.backup_after = Duration::ZERO;
        tiers.park_after = parse_delay(store.park_after).expect("a delay");
        tiers.checkpoint_every = store.checkpoint_every;
        tiers.store_max_objects = store.objects;
    }
    if world.has_gateway {
        configure_gateway(world, &mut options);
    }
    if let Some(origin) = &world.origin {
        let tiers = &mut options.proxy.tiers;
        tiers.origins.origin_source = Some(origin.clone());
        tiers.policy_file = Some(origin.policies.path().into());
        tiers.page_bytes = Some(crate::origin::PAGE_BYTES);
    }
    name_proxies(world);
    let (world, ended_run) = (world.clone(), run.clone());
    run.process.spawn(async move {
        let term = Box::pin(ended_run.term.clone().cancelled_owned());
        let ended = if world.has_replicas() {
            run_with_witness(options, world.witness.clone(), term).await
        } else {
            infinicache_proxy::replica::run(options, term).await
        };
        // Omit the backtrace, which depends on the caller of the simulation.
        let error = ended.err().map(|error| format!("{error:#}"));
        info!(run = ended_run.id, error, "proxy exited");
        // Restart from another process, because this one is about to be killed.
        let process = Process::new("platform".into(), service(0), 0);
        process.spawn(restart(world, ended_run));
    });
    run
}

/// Returns the flags for the S3 port and its buckets.
fn gateway_flags(world: &World) -> Vec<String> {
    let mut flags = if let Some(plan) = &world.plan {
        plan.flags()
    } else if let Some(plan) = &world.disk_plan {
        plan.flags()
    } else if let Some(settings) = &world.settings {
        settings.flags()
    } else {
        let origin = world.writable_origin.as_ref().map_or(String::new(), |it| {
            format!("=s3://origin,write=back{}", it.state().settings)
        });
        vec![format!("--bucket={BUCKET}{origin}")]
    };
    if world.directed == Some(Directed::SmallValues) {
        flags.push(format!("--bucket={PLAIN_BUCKET}"));
    }
    if world.directed == Some(Directed::CrowdedStore) {
        flags.push(format!(
            "--bucket={KEPT_BUCKET},quota=64KiB,evict=never,park-after=0s"
        ));
    }
    flags.push(format!("--s3-port={S3}"));
    flags
}

/// Sets the options of a gateway that have no flags.
fn configure_gateway(world: &World, options: &mut ReplicaOptions) {
    options.proxy.gateway.s3.min_part_bytes = 1;
    let of_plan = world.disk_plan.as_ref().map(|plan| plan.page_bytes);
    let of_settings = world.settings.as_ref().map(|it| it.page_bytes);
    options.proxy.tiers.page_bytes = of_plan.or(of_settings).or(Some(crate::origin::PAGE_BYTES));
    if let Some(origin) = &world.writable_origin {
        options.proxy.tiers.origins.origin_source = Some(origin.clone());
        drop(options.proxy.resolve().expect("there is no password file"));
    }
}

/// Starts a replica that only follows. DNS does not list it, and nothing restarts it.
pub(crate) fn start_front(world: &Arc<World>) -> Run {
    let id = u32::from(u16::MAX);
    let address = run_address(id);
    let front = Run {
        id,
        process: Process::new("front".into(), address, 0),
        started: now(),
        front_mode: world.link_modes[0],
        term: CancellationToken::new(),
    };
    let flags = [
        "proxy".to_owned(),
        "--front-only".into(),
        format!("--encrypt-links={}", front.front_mode),
        format!("--peers={PROXIES}"),
        format!("--listen={address}:{REDIS}"),
        format!("--admin-listen={address}:{ADMIN}"),
        format!("--secret={SECRET}"),
        "--hot-cache-bytes=0B".into(),
    ];
    let flags = flags.into_iter().chain(gateway_flags(world));
    let mut options = ProxyFlags::parse_from(flags).options;
    configure_gateway(world, &mut options);
    let term = Box::pin(front.term.clone().cancelled_owned());
    let world = world.clone();
    front.process.spawn(async move {
        if let Err(error) = infinicache_proxy::replica::run(options, term).await {
            world.violation(format!("the front failed: {error:#}"));
        }
    });
    front
}

/// Returns a client with the pool secret that reaches the leader through `run`, as a front does.
pub(crate) fn leader_client(run: &Run) -> LeaderClient {
    let options = ProxyOptions {
        secret: Secret::new(SECRET.as_bytes()).ok(),
        encryption: run.front_mode.into(),
        lease_threshold: std::num::NonZero::new(1),
        ..ProxyOptions::default()
    };
    let budget = Budget::new(16 << 20);
    LeaderClient::with_failover(run.redis().into(), &options, None, budget, FAILOVER_WAIT)
}

/// Updates the proxies' DNS records. Crashed proxies stay listed until they are reaped.
pub(crate) fn name_proxies(world: &World) {
    let runs: Vec<u32> = world.state().runs.keys().copied().collect();
    for (known, port) in [(PROXIES, PEERS), (LEADERS, NODES)] {
        let address = |run: &u32| SocketAddr::new(run_address(*run), port);
        register_name(known, runs.iter().map(address).collect());
    }
}

/// Closes the sockets that a killed process has left open, as its kernel would. Dropping its tasks closes only those that
/// no cycle of references holds.
fn close_sockets(address: IpAddr) {
    for (id, ends) in connections() {
        if ends.iter().any(|end| end.ip() == address) {
            info!(?ends, "the kernel closes a socket of a killed process");
            sever(id, [Duration::ZERO; 2]);
        }
    }
}

/// Restarts every proxy that crashes, and cleans up after those that were killed.
async fn restart_crashed(world: Arc<World>) {
    loop {
        let killed = mem::take(&mut world.state().killed_addresses);
        sleep(Duration::from_millis(100)).await;
        killed.into_iter().for_each(close_sockets);
        let runs: Vec<Run> = world.state().runs.values().cloned().collect();
        for run in runs.into_iter().filter(|it| !it.process.is_alive()) {
            task::spawn(restart(world.clone(), run));
        }
    }
}

/// Replaces a proxy that has exited, after a random delay.
pub(crate) async fn restart(world: Arc<World>, run: Run) {
    kill_proxy(&world, &run);
    sleep(Duration::from_millis(range(500, 3_000))).await;
    // Without members, a second proxy could not detect an existing leader.
    let is_idle = world.swarm.theme == Theme::IdlePool || !successor::finds_members(&world);
    let is_alone = world.is_calm() || is_idle;
    let most = match world.replicas {
        1 if is_alone => 1,
        1 => MAX_PROXIES,
        replicas => replicas,
    };
    if world.state().runs.len() < most {
        start_proxy(&world);
    }
}

/// Kills a proxy process.
pub(crate) fn kill_proxy(world: &World, run: &Run) {
    info!(run = run.id, "proxy stopped");
    world.state().runs.remove(&run.id);
    world.state().killed_addresses.push(run.process.address());
    name_proxies(world);
    run.process.kill();
    world.history().end(run.id, now());
}

/// Kills a proxy and powers off its host. Within the fault tolerance, the host stays up half of
/// the time.
pub(crate) fn switch_run_off(world: &World, run: &Run) {
    if world.faults != Faults::Within || chance(50) {
        switch_off(run.process.address());
    }
    kill_proxy(world, run);
}
