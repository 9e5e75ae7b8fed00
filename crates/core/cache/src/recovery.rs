//! A new run of the proxy finds out what there is.
//!
//! Until then it answers nothing. It wakes all nodes that the platform does not say are asleep,
//! listens to what their instances tell of the run before
//! ([`prepare`](infinicache_membership::prepare)), takes the inventories of those that are to be
//! believed, and decides which objects there are
//! ([`recovered_state`](infinicache_membership::recovered_state)), while the lease of the run before
//! may go on. Once that is over its own view is committed, before anything is served, or freed.

mod losses;

use std::{collections::BTreeSet, future, sync::Arc, time::Duration};

use futures_util::future::join_all;
use infinicache_host::{clock, fail_point, stall_point, task};
use infinicache_membership::{
    prepare::{Prepare, PrepareStatus, PrepareTimeouts},
    read_quorum,
    recovered_state::ChunkInventories,
};
use infinicache_pool::{HELD_UP, Member, Observed, StepDown};
use infinicache_wire::{
    InstanceId, MemberId, MembershipView, inventory::InventoryEntry, view::voters,
};
use tokio::{task::JoinError, time};
use tracing::{error, info, warn};

pub(crate) use self::losses::Losses;
use crate::{
    cache::{Cache, page},
    metrics::Recovered,
};

/// How often all who were heard are asked for what they hold, before some may do without.
const ATTEMPTS: usize = 3;

/// How often nodes that have not dialled are looked after.
const REPEAT: Duration = Duration::from_millis(500);

/// How long the platform may take to tell of all pods, once it has told of the nodes. Without that
/// all nodes are woken.
const PODS_LOOK: Duration = Duration::from_secs(2);

/// How long the platform may take to list the nodes if the previous leader has named them.
const SERVICES_LOOK: Duration = Duration::from_secs(1);

/// How long nodes are waited for before the first warning, and between further ones.
const WARN_EVERY: Duration = Duration::from_secs(15);

/// How long inventories may take that only serve to count losses.
const REMAINS_DEADLINE: Duration = Duration::from_secs(5);

/// How long an inventory may take, however large it is.
const INVENTORY_DEADLINE: Duration = Duration::from_secs(60);

/// How long the first view of a run may take to be committed.
const VIEW_DEADLINE: Duration = Duration::from_secs(30);

/// Begins to listen to instances that dial. To be called before any can.
pub(crate) fn prepare(cache: &Cache, names: usize, timeouts: PrepareTimeouts) {
    let parity = cache.settings().code.parity();
    let prepare = Prepare::new(names, parity, timeouts, clock::now());
    cache.nodes().prepare_phase().begin(prepare);
}

/// Finds out what there is, and opens the cache.
///
/// `first_look` is for how long the platform is asked first which nodes there are, if it is.
/// `keys_before` is the number of keys that the previous leader last announced. Returns the losses
/// that cannot be counted before the backing store has been read, if there is one.
pub(crate) async fn run(
    cache: Cache,
    first_look: Option<Duration>,
    keys_before: Option<u64>,
) -> Option<Losses> {
    let started = clock::now();
    if let Some(timeouts) = first_look {
        look(&cache, timeouts).await;
    }
    let record = cache.nodes().leader_record();
    let is_empty = match record {
        Some(record) => record.says_that_there_is_nothing().await,
        None => false,
    };
    let (recovered, losses) = if is_empty {
        Default::default()
    } else {
        find(&cache, keys_before).await
    };
    if let Some(record) = record
        && let Err(why) = record.enter().await
    {
        return step_down(&cache, why).await;
    }
    stall_point("open").await;
    let uncounted = if cache.metadata().log.is_some() {
        Some(losses)
    } else {
        losses.count(&cache);
        None
    };
    open(&cache);
    let elapsed = clock::now() - started;
    cache.metrics().recovery().recovered(recovered, elapsed);
    let Recovered {
        objects,
        degraded,
        lost,
    } = recovered;
    info!(
        event = "cache_open",
        members = cache.nodes().membership().view().members,
        objects,
        degraded,
        lost,
        ?elapsed,
        epoch = cache.settings().epoch.get(),
        "the cache is open"
    );
    uncounted
}

/// Asks the nodes what there is.
async fn find(cache: &Cache, keys_before: Option<u64>) -> (Recovered, Losses) {
    let mut attempts = 0;
    loop {
        cache.nodes().wakes().wake_all();
        let Some(view) = listen(cache).await else {
            // An attempt before may have begun with the members of an earlier run.
            cache.nodes().membership().reset_view();
            return (Recovered::default(), give_up(cache, keys_before).await);
        };
        attempts += 1;
        match restore(cache, &view, attempts < ATTEMPTS, keys_before).await {
            Ok(recovered) => return recovered,
            Err(Unsettled::TurnedAway) => {
                warn!("members turned away while they told what they hold: they are asked again");
                cache.nodes().prepare_phase().restart();
            }
            Err(Unsettled::MembersNeeded) => {
                info!("values need members that were not heard yet: they are waited for");
            }
            Err(Unsettled::ToldMore) => {
                info!("other members are to be believed now: they are asked again");
            }
        }
    }
}

/// Returns what is lost by starting empty.
async fn give_up(cache: &Cache, keys_before: Option<u64>) -> Losses {
    let nodes = cache.nodes();
    let had_members = cache.metrics().recovery().is_without_quorum()
        || nodes.leader_record().is_some_and(|it| it.names_members())
        || keys_before.is_some();
    if !had_members {
        return Losses::default();
    }
    let members = nodes.members().all();
    let asking = members.iter().map(async |member| {
        let pages = time::timeout(REMAINS_DEADLINE, inventory(member)).await;
        Some((member.id, pages.ok()??))
    });
    let mut inventories = ChunkInventories::default();
    for (member, pages) in join_all(asking).await.into_iter().flatten() {
        inventories.add(member, pages);
    }
    let now_ms = nodes.clock().unix_ms();
    off_workers(move || Losses::of_empty_start(inventories.decide(now_ms), keys_before, now_ms))
        .await
}

/// Waits until it is known which nodes to ask; without end if there are none otherwise.
async fn look(cache: &Cache, timeouts: Duration) {
    let nodes = cache.nodes();
    let services = nodes.platform().until_observed(Observed::Services);
    let timeout = if nodes.platform().is_inherited() {
        SERVICES_LOOK
    } else {
        timeouts
    };
    if time::timeout(timeout, services).await.is_err() {
        warn!(
            event = "platform_unavailable",
            nodes = nodes.list().listed(),
            "the platform does not list the nodes; asking those that are known"
        );
    } else {
        let pods = nodes.platform().until_observed(Observed::Pods);
        let all_pods = time::timeout(PODS_LOOK, pods).await.is_ok();
        let nodes = nodes.list().listed();
        info!(nodes, all_pods, "the platform has told of the nodes");
    }
    // The wait so far does not count as time that the members had to answer.
    nodes.prepare_phase().restart();
}

/// Waits until it is known whom to believe.
async fn listen(cache: &Cache) -> Option<MembershipView> {
    let nodes = cache.nodes();
    let mut changes = nodes.membership().changes();
    let (mut told, mut warned) = ((0, 0), clock::now());
    let mut needs_list = false;
    loop {
        changes.mark_unchanged();
        let is_inherited = nodes.platform().is_inherited();
        if !is_inherited && std::mem::take(&mut needs_list) {
            // The list may name further nodes, which have had no time to answer.
            look(cache, SERVICES_LOOK).await;
        }
        let (standing, progress, view) = {
            let mut prepare = nodes.prepare_phase().current();
            let prepare = prepare.as_mut().expect("recovery has not ended");
            let mut standing = prepare.status(clock::now());
            if let PrepareStatus::Empty | PrepareStatus::NoQuorum = standing {
                // An inherited list may be out of date: it cannot show that there is nothing to find.
                if is_inherited {
                    needs_list = true;
                    standing = PrepareStatus::Wait(clock::now() + REPEAT);
                } else {
                    prepare.close();
                }
            }
            if clock::now() >= warned + WARN_EVERY {
                warned = clock::now();
                let ((heard, of), awaited) = (prepare.progress(), prepare.awaited(warned));
                warn!(
                    event = "waiting_for_nodes",
                    heard,
                    of,
                    ?awaited,
                    "the cache cannot open until more nodes answer or are known to be gone"
                );
            }
            (standing, prepare.progress(), prepare.view())
        };
        if std::mem::replace(&mut told, progress) != progress {
            info!(heard = progress.0, of = progress.1, "listening to nodes");
        }
        match standing {
            PrepareStatus::Ready | PrepareStatus::Leased(_) => return view,
            PrepareStatus::Empty => return None,
            PrepareStatus::OtherLeader => {
                return step_down(cache, StepDown::OtherLeader).await;
            }
            PrepareStatus::Incompatible => return step_down(cache, StepDown::Incompatible).await,
            PrepareStatus::NoQuorum => {
                cache.metrics().recovery().without_quorum();
                error!(
                    event = "recovery_without_quorum",
                    "too few nodes were heard: what the others may hold is lost"
                );
                return None;
            }
            PrepareStatus::Wait(until) => {
                // A wake may have failed; those that are due again are repeated.
                let (now, began) = (clock::now(), clock::boottime());
                let until = until.min(now + REPEAT);
                let _ = time::timeout_at(until.into(), changes.changed()).await;
                let waited = clock::boottime() - began;
                if waited > until - now + HELD_UP && !fail_point("own_pauses") {
                    warn!("this proxy was paused: nodes are asked again");
                    nodes.prepare_phase().restart();
                }
                nodes.wakes().wake_all();
            }
        }
    }
}

/// Ends this run before it has decided anything: what nodes hold stays as it is.
async fn step_down<T>(cache: &Cache, why: StepDown) -> T {
    error!(%why, "this proxy steps down");
    cache.nodes().termination().end(why);
    future::pending().await
}

/// Why it is not known yet what there is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unsettled {
    /// Members may follow another run.
    TurnedAway,
    /// Too little of some value was found, and not all members were heard.
    MembersNeeded,
    /// It is not the same members any more that are to be believed.
    ToldMore,
}

/// Takes inventory of the members of `view`, and makes what they hold the pool's again.
///
/// Not if too few of them tell, or, when that is asked for, not all who were heard; or if some may
/// have followed another run meanwhile.
async fn restore(
    cache: &Cache,
    view: &MembershipView,
    all: bool,
    keys_before: Option<u64>,
) -> Result<(Recovered, Losses), Unsettled> {
    stall_point("take_inventories").await;
    let nodes = cache.nodes();
    let epoch = cache.settings().epoch.get();
    let members: Vec<Arc<Member>> = nodes
        .members()
        .all()
        .into_iter()
        .filter(|member| view.contains(member.instance) || fail_point("members_only"))
        .collect();
    let inventories = members.iter().map(|member| inventory(member));
    let told = join_all(inventories).await;
    let count = told.iter().flatten().count();
    let voters = voters(&view.members);
    let is_learner = |member: &Member| {
        view.members
            .iter()
            .any(|it| it.instance == member.instance && it.learner)
    };
    let votes = members
        .iter()
        .zip(&told)
        .filter(|(member, told)| told.is_some() && !is_learner(member));
    let is_enough = votes.count() >= read_quorum(voters.len(), view.parity);
    if !is_enough || (all && count < told.len()) {
        return Err(Unsettled::TurnedAway);
    }

    let mut inventories = ChunkInventories::default();
    let mut heard = Vec::new();
    for (member, pages) in members.into_iter().zip(told) {
        let Some(pages) = pages else {
            warn!(member = %member.id, "member told nothing of what it holds");
            continue;
        };
        inventories.add(member.id, pages);
        heard.push(member);
    }
    let now_ms = nodes.clock().unix_ms();
    let (absent, parity) = (view.members.len().saturating_sub(heard.len()), view.parity);
    let (state, losses) = off_workers(move || {
        let state = inventories.decide(now_ms);
        let losses = Losses::of_recovery(&state, absent, parity, keys_before, now_ms);
        (state, losses)
    })
    .await;
    if let Some(format) = state.newer_labels {
        return step_down(cache, StepDown::NewerLabels(format)).await;
    }
    let (found, lost) = (state.recovered.len(), state.lost);
    let wait_longer = |it: &mut Prepare| it.wait_longer(clock::now());
    let may_find_more = || {
        let mut prepare = nodes.prepare_phase().current();
        prepare.as_mut().is_some_and(wait_longer)
    };
    // What a removed member holds is not believed, and the rest of it may be on those that are missing.
    let is_removed = |it: &Arc<Member>| !view.contains(it.instance) && it.report().used_bytes > 0;
    let may_lack_more = lost > 0 || nodes.members().all().iter().any(is_removed);
    if may_lack_more && may_find_more() {
        return Err(Unsettled::MembersNeeded);
    }
    if !until_leases_end(cache, view).await {
        return Err(Unsettled::ToldMore);
    }
    stall_point("succeed").await;

    nodes.membership().succeed(view, &heard);
    let committed = time::timeout(VIEW_DEADLINE, first_view_committed(cache));
    if !fail_point("first_view_committed") && committed.await.is_err() {
        // Nothing may be served or freed before: later runs would not know by whose word.
        warn!("the first view of this run is not committed");
        return Err(Unsettled::TurnedAway);
    }
    if !nodes.prepare_phase().close(epoch) && !fail_point("evidence_of_one_epoch") {
        // The run above which it was raised may have changed what there is.
        return Err(Unsettled::TurnedAway);
    }
    // If values were lost, the proxy cannot know whether a command had removed them before.
    let removed = heard.iter().map(|member| member.removed);
    let removed = removed
        .reduce(|one, other| Some(one?.max(other?)))
        .flatten();
    let removed = removed.filter(|_| lost == 0);
    cache.metadata().catalog.removals().begin(epoch, removed);
    cache.holders().delete_superseded(&state.superseded);
    let (adopting, recovered) = (cache.clone(), state.recovered);
    let degraded = off_workers(move || adopting.holders().adopt(recovered)).await;
    // One that was lost meanwhile was not found when its chunks were looked for.
    let there: BTreeSet<MemberId> = nodes
        .members()
        .all()
        .iter()
        .map(|member| member.id)
        .collect();
    for gone in heard.iter().filter(|member| !there.contains(&member.id)) {
        cache.holders().lose_member(gone.id);
    }
    let obsolete = state.obsolete.iter();
    obsolete.for_each(|other| cache.holders().delete_obsolete(other));
    for (member, chunk) in state.orphans {
        cache.holders().free_orphan(chunk, member);
    }
    let recovered = Recovered {
        objects: found,
        degraded,
        lost,
    };
    Ok((recovered, losses))
}

/// Does work that takes seconds for millions of objects. On a worker it could hold up the pings, and this
/// run would open without a lease.
async fn off_workers<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match task::spawn_blocking(work)
        .await
        .map_err(JoinError::try_into_panic)
    {
        Ok(output) => output,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime stops.
        Err(Err(_)) => future::pending().await,
    }
}

/// Waits until no earlier run may answer; whether `view` is to be believed still.
async fn until_leases_end(cache: &Cache, view: &MembershipView) -> bool {
    loop {
        let (status, is_same) = {
            let prepare = cache.nodes().prepare_phase().current();
            let prepare = prepare.as_ref().expect("recovery has not ended");
            let is_same = prepare.view().as_ref() == Some(view);
            (prepare.status(clock::now()), is_same)
        };
        match status {
            PrepareStatus::Leased(until) if is_same => time::sleep_until(until.into()).await,
            status => return is_same && status == PrepareStatus::Ready,
        }
    }
}

/// Waits until the first view of this run is committed: by a majority of the members before, or by the
/// word of the witness, if there is one.
async fn first_view_committed(cache: &Cache) {
    let nodes = cache.nodes();
    let witnessed = async {
        if let Some(record) = nodes.leader_record() {
            match record.enter().await {
                Ok(()) => record.keep().await,
                Err(why) => nodes.termination().end(why),
            }
        }
        future::pending::<()>().await;
    };
    tokio::select! {
        biased;
        () = nodes.membership().until_stable() => {}
        () = witnessed => {}
    }
}

/// All that a member holds; `None` if it does not tell.
async fn inventory(member: &Member) -> Option<Vec<Vec<InventoryEntry>>> {
    let telling = async {
        let link = member.link()?;
        let mut pages = Vec::new();
        let mut after = None;
        loop {
            let page = page(member.id, &link, after).await?;
            let Some(last) = page.last() else {
                return Some(pages);
            };
            let is_in_order = page.is_sorted_by_key(|it| it.chunk);
            if !is_in_order || after >= page.first().map(|it| it.chunk) {
                warn!(member = %member.id, "an inventory is out of order");
                return None;
            }
            after = Some(last.chunk);
            pages.push(page);
        }
    };
    time::timeout(INVENTORY_DEADLINE, telling)
        .await
        .ok()
        .flatten()
}

/// From now on instances that dial join, and what is asked for is answered.
fn open(cache: &Cache) {
    let nodes = cache.nodes();
    nodes.membership().isolate();
    let prepare = nodes.prepare_phase().end();
    let heard: BTreeSet<InstanceId> = prepare.iter().flat_map(Prepare::instances).collect();
    nodes.membership().announce();
    // Those that the run before did not count, or knew nothing of, join as they are: empty,
    // once what they hold has been freed.
    for member in nodes.members().all() {
        if heard.contains(&member.instance) && !nodes.membership().counts(&member) {
            nodes.membership().returned(&member);
        }
    }
}

#[cfg(test)]
mod tests {
    use infinicache_wire::{
        ChunkId, WriteId,
        inventory::{Expiry, Page},
    };

    use super::*;
    use crate::cache::fixture::OneNode;

    const SOON: PrepareTimeouts = PrepareTimeouts {
        lease: None,
        straggler_grace: Duration::ZERO,
        deadline: Duration::from_secs(60),
        longest_deadline: Duration::from_secs(60),
        dead_after: Duration::from_secs(60),
        leader_lease: Duration::from_secs(5),
        has_members: false,
    };

    #[tokio::test]
    async fn a_run_that_cannot_read_what_its_members_hold_ends_and_frees_nothing() {
        let OneNode {
            pool,
            cache,
            member,
        } = OneNode::new().await;
        let (epoch, sequence, index) = (1, 2, 0);
        let write = WriteId { epoch, sequence };
        let mut page = Page::default();
        assert!(page.push(ChunkId { write, index }, 1, Expiry::default(), &[7, 1]));
        pool.holds(page.into_bytes());

        prepare(&cache, 1, SOON);
        let nodes = cache.nodes().clone();
        let link = nodes.members().get(member).and_then(|it| it.link());
        // It is woken, and dials again.
        link.expect("it is linked").mux().close();
        let running = run(cache, None, None);
        let why = tokio::select! {
            _ = running => panic!("it does not open"),
            why = nodes.termination().over() => why,
        };
        assert_eq!(why, StepDown::NewerLabels(7));
        assert_eq!(pool.freed(), 0);
    }
}
