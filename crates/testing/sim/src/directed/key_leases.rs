//! Scenarios in which a front holds a key lease.

use std::sync::Arc;

use futures_util::FutureExt;
use infinicache_host::simulation::{Process, range};
use infinicache_remote::LeaderClient;
use infinicache_socket::simulation as network;
use infinicache_wire::Version;

use super::{
    replicas::begin_with_members,
    stage::{DELETE, ask, begin, holders, instances, part, pause, set},
};
use crate::{
    clients::spawn_command,
    history::{Completion, name},
    platform::leader_client,
    successor,
    world::{Run, World, client_address},
};

/// A process that looks up key 0, as the gateway of a front does.
struct Front {
    process: Process,
    client: LeaderClient,
}

impl Front {
    async fn start(run: &Run) -> Self {
        let process = Process::new("front".into(), client_address(99), 0);
        let run = run.clone();
        let client = process.spawn(async move { leader_client(&run) }).await;
        let client = client.expect("nothing kills the front");
        Self { process, client }
    }

    /// Looks the key up. Unless it `may_ask` the leader, returns a version only under a lease.
    async fn look_up(&self, may_ask: bool) -> Option<Version> {
        let client = self.client.clone();
        let looking = self.process.spawn(async move {
            let key = name(0).into();
            let lookup = client.look_up_leased(&key, &(0..1));
            let found = if may_ask {
                lookup.await
            } else {
                lookup.now_or_never()?
            };
            Some(found.ok()??.located().version)
        });
        looking.await.ok()?
    }

    /// Stores a value, and reads it until it is leased.
    async fn lease(&self, world: &Arc<World>, run: &Run) -> Option<Version> {
        ask(world, run, set(0)).await;
        for _ in 0..40 {
            pause(100, 200).await;
            self.look_up(true).await;
            if let leased @ Some(_) = self.look_up(false).await {
                return leased;
            }
        }
        None
    }

    /// Checks that the lease ends before a successor of its leader could take over.
    async fn watch_lease_end(&self, world: &World) {
        let Some(Version { epoch, .. }) = self.look_up(false).await else {
            return;
        };
        for _ in 0..500 {
            let is_replaceable = successor::need_not_wait(world, epoch);
            if self.look_up(false).await.is_none() {
                return;
            } else if is_replaceable {
                return world.violation("a key lease has outlasted its leader's lease".into());
            }
            pause(10, 20).await;
        }
    }
}

/// The key changes while the front is unreachable, and while it asks for another lease.
pub(super) async fn changes(world: &Arc<World>) {
    let run = begin(world).await;
    let front = Front::start(&run).await;
    for is_reachable in [true, false, true, false] {
        let Some(old) = front.lease(world, &run).await else {
            return;
        };
        let outcome = if is_reachable {
            // The write then stops between its revocation and its commit.
            let nodes = holders(world, 0);
            nodes.iter().for_each(|it| it.process.freeze());
            let changing = spawn_command(world, &run, set(0));
            pause(100, 300).await;
            front.look_up(true).await;
            nodes.iter().for_each(|it| it.process.thaw());
            changing.await.unwrap_or(Completion::Unknown)
        } else {
            network::partition(front.process.address(), run.process.address());
            ask(world, &run, if range(0, 2) == 0 { set(0) } else { DELETE }).await
        };
        let is_acknowledged = !matches!(outcome, Completion::Unknown | Completion::Failed);
        if is_acknowledged && front.look_up(false).await == Some(old) {
            world.violation("a front has read the old value after an acknowledged change".into());
        }
        network::heal_partitions();
    }
}

/// The leader gets SIGTERM while it cannot reach the front.
pub(super) async fn handover(world: &Arc<World>) {
    let [leader, _] = begin_with_members(world).await;
    let front = Front::start(&leader).await;
    front.lease(world, &leader).await;
    network::partition(front.process.address(), leader.process.address());
    leader.term.cancel();
    front.watch_lease_end(world).await;
}

/// The leader reaches the front, but none of its members.
pub(super) async fn isolation(world: &Arc<World>) {
    let run = begin(world).await;
    let front = Front::start(&run).await;
    front.lease(world, &run).await;
    instances(world).iter().for_each(|it| part(&run, it));
    front.watch_lease_end(world).await;
    network::heal_partitions();
}
