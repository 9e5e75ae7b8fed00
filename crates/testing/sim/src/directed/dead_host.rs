//! Scenarios in which the leader's host dies under S3 load. No connection is reset, and DNS keeps
//! listing the leader.

use std::{net::SocketAddr, sync::Arc};

use futures_util::future::join_all;
use infinicache_socket::simulation::{register_name, switch_off};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::{
    replicas::begin_with_members,
    stage::{ask, elections, instances, is_ready, pause, until, until_healthy},
};
use crate::{
    clients::reader,
    history::{Invocation, Millis, now},
    platform::{PROXIES, kill_proxy, start_front, switch_node_off},
    s3,
    world::{PEERS, Run, World},
};

/// The size of an object, which has chunks on all nodes.
const OBJECT_BYTES: usize = 130 << 10;

/// How long a takeover may take: the lease, two pre-votes, the wait for the dead members, and the
/// retries of dropped wakes.
const TAKEOVER_TIME: Millis = 9_000;

/// How long a request may take beyond the time for which it has to wait.
const MARGIN: Millis = 5_000;

/// The default of `--failover-wait`.
const FAILOVER_WAIT: Millis = 10_000;

/// A reader and a writer on each of the surviving replicas.
struct Load {
    follower: Run,
    front: Run,
    stop: CancellationToken,
    clients: Vec<JoinHandle<Millis>>,
}

impl Load {
    /// Starts the cache and the clients, and then powers the leader off.
    async fn lose_leader(world: &Arc<World>) -> Self {
        world.witness.make_reliable(20);
        let [leader, follower] = begin_with_members(world).await;
        let front = start_front(world);
        let _ = reader()
            .spawn(s3::put(leader.s3(), "load", vec![1; OBJECT_BYTES]))
            .await;
        until(|| instances(world).len() == world.swarm.names).await;
        until_healthy(world).await;
        let stop = CancellationToken::new();
        let mut clients = Vec::new();
        for gateway in [follower.s3(), front.s3()] {
            let start = |writes| reader().spawn(client(gateway, writes, stop.clone()));
            clients.extend([false, true].map(start));
        }
        pause(1_000, 2_000).await;
        switch_off(leader.process.address());
        kill_proxy(world, &leader);
        let listed = [&leader, &follower].map(|it| SocketAddr::new(it.process.address(), PEERS));
        register_name(PROXIES, listed.into());
        Self {
            follower,
            front,
            stop,
            clients,
        }
    }

    /// Stops the clients. Checks that no request took over `limit`, and that the front serves.
    async fn finish(self, world: &Arc<World>, limit: Millis) {
        self.stop.cancel();
        let longest = join_all(self.clients).await.into_iter().flatten().max();
        info!(longest, limit, "the load has ended");
        if longest > Some(limit) {
            world.violation(format!("a request took {longest:?} ms, over {limit} ms"));
        }
        until_healthy(world).await;
        let read = reader().spawn(s3::get(self.front.s3(), "load")).await;
        if !matches!(read, Ok(Ok(body)) if body == vec![1; OBJECT_BYTES]) {
            world.violation("the front cannot read an object after the takeover".into());
        }
        if elections(&self.front).await != Some(0) {
            world.violation("a front tried to lead".into());
        }
        ask(world, &self.front, Invocation::Get { key: 1 }).await;
        let _ = reader()
            .spawn(s3::delete_key(self.front.s3(), "load"))
            .await;
        self.front.term.cancel();
    }
}

/// Sends requests until `stop` is canceled, and returns the duration of the longest.
async fn client(gateway: SocketAddr, writes: bool, stop: CancellationToken) -> Millis {
    let mut longest = 0;
    while !stop.is_cancelled() {
        let began = now();
        if writes {
            let _ = s3::put(gateway, "load", vec![1; OBJECT_BYTES]).await;
        } else {
            let _ = s3::get(gateway, "load").await;
        }
        longest = longest.max(now() - began);
        pause(0, 300).await;
    }
    longest
}

/// Requests must end soon after the follower has taken over.
pub(super) async fn with_quorum(world: &Arc<World>) {
    let load = Load::lose_leader(world).await;
    let died = now();
    for node in instances(world).iter().step_by(3) {
        switch_node_off(world, node);
        // Its pod is not replaced yet, so wakes still go to the dead host.
        world.state().current[node.name] = Some(node.clone());
    }
    until(|| world.history().is_led_by(load.follower.id)).await;
    let outage = now() - died;
    if outage > TAKEOVER_TIME {
        world.violation(format!("the takeover took {outage} ms"));
    }
    load.stop.cancel();
    until(|| load.clients.iter().all(JoinHandle::is_finished)).await;
    for current in &mut world.state().current {
        current.take_if(|it| !it.process.is_alive());
    }
    load.finish(world, outage + MARGIN).await;
}

/// The survivors must stay ready, and fail requests after the failover wait.
pub(super) async fn without_quorum(world: &Arc<World>) {
    let load = Load::lose_leader(world).await;
    let silent = instances(world).split_off(2);
    silent.iter().for_each(|it| it.process.freeze());
    pause(35_000, 36_000).await;
    if !(is_ready(&load.follower).await && is_ready(&load.front).await) {
        world.violation("a replica is unready although no other one serves".into());
    }
    silent.iter().for_each(|it| it.process.thaw());
    // A transfer may first wait equally long for the silent nodes.
    load.finish(world, 2 * FAILOVER_WAIT + MARGIN).await;
}
