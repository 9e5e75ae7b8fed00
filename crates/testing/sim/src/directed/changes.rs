//! Scenarios in which keys change across leader restarts.

use std::{sync::Arc, time::Duration};

use infinicache_host::simulation::Barrier;
use infinicache_socket::simulation as network;
use tokio::{task::JoinHandle, time::timeout};

use super::stage::{
    DELETE, GET, ask, begin, fail_over, holders, instances, part, pause, reached, set, start_after,
    until_open,
};
use crate::{
    clients::{self, spawn_command},
    draw::{chance, one_of},
    history::{Completion, Invocation},
    platform::{self, kill_node, start_proxy},
    successor::witnesses,
    swarm::{Size, Swarm},
    world::{Run, World, instance_address},
};

/// Timeout of a command whose result is not needed.
const SHORT_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn swarm() -> Swarm {
    Swarm {
        skew: 60_000,
        ..Swarm::directed((4, 2, 1), one_of(&[Size::Small, Size::Medium]))
    }
}

/// Clients change one key concurrently while the proxy is killed repeatedly.
pub(super) async fn changes(world: &Arc<World>) {
    let mut run = begin(world).await;
    let clients = clients::start(world);
    for _ in 0..2 {
        pause(1_000, 3_000).await;
        run = fail_over(world, &run).await;
    }
    pause(1_000, 2_000).await;
    clients.iter().for_each(JoinHandle::abort);
}

/// A value is overwritten, and the proxy is killed before it deletes the old value. Its successor
/// is killed before it frees the leftover chunks.
pub(super) async fn overwrite(world: &Arc<World>) {
    let run = begin(world).await;
    let before_second = placed_apart(world, &run).await;
    let of_first = holders(world, 0);
    let before_delete = Barrier::new(&run.process, "supersede");
    drop(before_second);
    reached(&before_delete).await;
    ask(world, &run, GET).await;

    let next = start_after(world, &run);
    let _before_free = Barrier::new(&next.process, "let_go");
    let before_view = Barrier::new(&next.process, "succeed");
    if reached(&before_view).await
        && let Some(holder) = of_first.first()
    {
        part(&next, holder);
    }
    drop(before_view);
    until_open(world, &next).await;
    ask(world, &next, GET).await;
    spawn_command(world, &next, one_of(&[DELETE, set(0)]));
    pause(50, 500).await;
    ask(world, &next, GET).await;
    let last = fail_over(world, &next).await;
    ask(world, &last, GET).await;
}

/// Places two writes of a new key concurrently. One commits; the other waits at the returned
/// barrier.
async fn placed_apart(world: &Arc<World>, run: &Run) -> Barrier {
    let before_commit = Barrier::new(&run.process, "commit");
    for _ in 0..2 {
        spawn_command(world, run, set(0));
    }
    pause(300, 500).await;
    before_commit.pass_one();
    pause(300, 500).await;
    before_commit
}

/// A value is overwritten on other members, and then in place. A link breaks before the old chunk
/// is freed, and the key is deleted.
pub(super) async fn covered(world: &Arc<World>) {
    let run = begin(world).await;
    drop(placed_apart(world, &run).await);
    pause(300, 500).await;
    ask(world, &run, set(0)).await;
    let holder = holders(world, 0).first().map(|it| instance_address(it.id));
    for (id, ends) in network::connections() {
        if ends.iter().any(|it| Some(it.ip()) == holder) {
            network::sever(id, [Duration::ZERO; 2]);
        }
    }
    ask(world, &run, DELETE).await;
    expired_immediately(world, &run).await;
}

/// A value expires before its commit has deleted the value that it overwrote.
async fn expired_immediately(world: &Arc<World>, run: &Run) {
    ask(world, run, set(0)).await;
    let before_delete = Barrier::new(&run.process, "supersede");
    let writing = spawn_command(
        world,
        run,
        Invocation::Set {
            key: 0,
            value: 0,
            if_absent: false,
            after: 1,
        },
    );
    pause(500, 800).await;
    drop(before_delete);
    let _ = writing.await;
}

/// One member completes its chunk of a write while the other is unresponsive. Another value is
/// stored before the write gets a substitute member, which is then lost together with the proxy.
pub(super) async fn committed_again(world: &Arc<World>) {
    let run = begin(world).await;
    ask(world, &run, set(0)).await;
    let first = holders(world, 0);
    let Some(silent) = first.last() else {
        return;
    };
    silent.process.freeze();
    let before = Barrier::new(&run.process, "substitute");
    let writing = spawn_command(world, &run, set(0));
    reached(&before).await;
    let _ = timeout(SHORT_TIMEOUT, spawn_command(world, &run, set(0))).await;
    let before_delete = Barrier::new(&run.process, "supersede");
    drop(before);
    reached(&before_delete).await;
    ask(world, &run, GET).await;
    drop(before_delete);
    let _ = writing.await;
    let next = start_after(world, &run);
    silent.process.thaw();
    if let Some(substitute) = holders(world, 0)
        .iter()
        .find(|it| first.iter().all(|of| of.id != it.id))
    {
        kill_node(world, substitute);
    }
    until_open(world, &next).await;
    ask(world, &next, GET).await;
}

/// A node becomes unresponsive during a write, so the first attempt is aborted.
pub(super) async fn second_attempt(world: &Arc<World>) {
    let run = begin(world).await;
    let before_free = Barrier::new(&run.process, "let_go");
    let silent = one_of(&instances(world));
    silent.process.freeze();
    ask(world, &run, set(0)).await;
    let deleting = spawn_command(world, &run, DELETE);
    pause(500, 1_000).await;
    drop(before_free);
    silent.process.thaw();
    let _ = deleting.await;
}

/// A value is written when at most one member has stored the view. That member is then lost
/// together with the proxy.
pub(super) async fn unstored_view(world: &Arc<World>) {
    platform::start(world);
    let run = start_proxy(world);
    let unstored = Barrier::new(&run.process, "store_view");
    reached(&unstored).await;
    if chance(50) {
        // The first view contains only the first member.
        unstored.pass_one();
        pause(50, 200).await;
        unstored.pass_one();
    }
    pause(500, 1_000).await;
    spawn_command(world, &run, set(0));
    pause(500, 1_000).await;
    let _ = timeout(SHORT_TIMEOUT, spawn_command(world, &run, GET)).await;
    let witnesses = witnesses(world);
    if let [witness] = &witnesses[..] {
        kill_node(world, witness);
        let next = fail_over(world, &run).await;
        ask(world, &next, GET).await;
    }
}

/// A value expires, and the key is deleted while the proxy has yet to send the deletes. All nodes are healthy.
pub(super) async fn queued_delete(world: &Arc<World>) {
    let run = begin(world).await;
    ask(world, &run, set(0)).await;
    let before_free = Barrier::new(&run.process, "let_go");
    ask(world, &run, Invocation::Expire { key: 0, after: 200 }).await;
    reached(&before_free).await;
    if ask(world, &run, DELETE).await != Completion::Absent {
        world.violation("a queued delete has made a request fail".into());
    }
}
