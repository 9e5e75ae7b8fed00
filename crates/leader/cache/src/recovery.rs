//! Rebuilds the catalog from the nodes when a leader starts. No request is served until then.
//!
//! 1. Wake all nodes that the platform does not report as asleep, and collect their instances'
//!    promises to find the latest membership view ([`prepare`](infinicache_membership::prepare)).
//! 2. Read the inventories of that view's members, and decide which objects exist
//!    ([`recovered_state`](infinicache_membership::recovered_state)). This changes nothing, so it
//!    can overlap with the previous leader's lease.
//! 3. Wait for that lease to expire, register at the witness, and commit this leader's first view.
//! 4. Fill the catalog, free the leftover chunks, and open the cache.

mod inventories;
mod losses;
pub(crate) mod metrics;
mod sleeping;

use std::{collections::BTreeSet, future, sync::Arc, time::Duration};

use infinicache_host::{clock, fail_point, stall_point};
use infinicache_membership::{
    majority,
    prepare::{Prepare, PrepareStatus, PrepareTimeouts},
    read_quorum,
};
use infinicache_pool::{Member, Observed, PAUSE_THRESHOLD, StepDown};
use infinicache_wire::{InstanceId, MemberId, MembershipView, view::voters};
use tokio::time;
use tracing::{error, info, warn};

use self::{inventories::run_blocking, losses::Losses, metrics::Recovered};
use crate::cache::Cache;

/// The attempt from which a read quorum of inventories is enough. Earlier attempts require one from
/// every connected member.
const ATTEMPTS: usize = 3;

/// The interval at which wakes are retried for nodes that have not connected.
const WAKE_RETRY: Duration = Duration::from_millis(500);

/// How long to wait for the platform to list all pods after it has listed the nodes. Without the
/// pod list, all nodes are woken.
const PODS_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for the platform's node list if one was inherited from the previous leader.
const SERVICES_TIMEOUT: Duration = Duration::from_secs(1);

/// The interval between warnings while waiting for nodes.
const WARN_EVERY: Duration = Duration::from_secs(15);

/// The timeout for inventories that are read only to count losses.
const REMAINS_DEADLINE: Duration = Duration::from_secs(5);

/// How long a member may take for all pages of its inventory. It sends about 200 for its share of 10 TB.
const INVENTORY_DEADLINE: Duration = Duration::from_secs(60);

/// The timeout for committing this leader's first view.
const VIEW_DEADLINE: Duration = Duration::from_secs(30);

/// Starts the prepare phase. Must be called before any instance can connect.
pub(crate) fn prepare(cache: &Cache, names: usize, timeouts: PrepareTimeouts) {
    let parity = cache.objects.settings().code.parity();
    let prepare = Prepare::new(names, parity, timeouts, clock::now());
    cache.features.nodes.prepare_phase().begin(prepare);
}

/// Recovers the catalog and opens the cache.
///
/// If `discovery_timeout` is set, first waits up to that long for the platform to list the nodes.
/// `keys_before` is the number of keys that the previous leader last announced, and `was_asleep`
/// is true if it announced no members. With a backing store,
/// returns the possible losses, which can be counted only after its log has been read.
pub(crate) async fn run(
    cache: Cache,
    discovery_timeout: Option<Duration>,
    keys_before: Option<u64>,
    was_asleep: bool,
) -> Option<Losses> {
    let started = clock::now();
    if let Some(timeout) = discovery_timeout {
        discover_nodes(&cache, timeout).await;
    }
    // If the witness records that the pool had no members, no node needs to be woken.
    let record = cache.features.nodes.leader_record();
    let is_empty = match record {
        Some(record) if was_asleep && !fail_point("sleeping_nodes_are_not_woken") => {
            sleeping::is_still_asleep(&cache.features.nodes, record).await
        }
        Some(record) => record.confirms_empty_pool().await,
        None => false,
    };
    let (recovered, losses) = if is_empty {
        Default::default()
    } else {
        recover(&cache, keys_before).await
    };
    cache.features.write_back.detect_unnamed_loss(losses.absent);
    if let Some(record) = record
        && let Err(reason) = record.acquire().await
    {
        return step_down(&cache, reason).await;
    }
    stall_point("open").await;
    let uncounted = if cache.objects.settings().log.is_some() {
        Some(losses)
    } else {
        losses.count(&cache);
        None
    };
    if recovered.objects > 0 {
        cache.features.growth.complete_startup();
    }
    open(&cache);
    let elapsed = clock::now() - started;
    cache.features.recovery.recovered(recovered, elapsed);
    info!(
        event = "cache_open",
        members = cache.features.nodes.membership().view().members,
        objects = recovered.objects,
        degraded = recovered.degraded,
        lost = recovered.lost,
        ?elapsed,
        epoch = cache.objects.epoch(),
        "the cache is open"
    );
    uncounted
}

/// Recovers the objects from the nodes, retrying until an attempt is conclusive.
async fn recover(cache: &Cache, keys_before: Option<u64>) -> (Recovered, Losses) {
    let mut attempts = 0;
    loop {
        cache.features.nodes.wakes().wake_all();
        let view = match await_view(cache).await {
            Ok(view) => view,
            Err(reason) => {
                // An earlier attempt may already have adopted the previous leader's members.
                cache.features.nodes.membership().reset_view();
                return (
                    Recovered::default(),
                    empty_start_losses(cache, reason, keys_before).await,
                );
            }
        };
        attempts += 1;
        match recover_from_view(cache, &view, attempts < ATTEMPTS, keys_before).await {
            Ok(recovered) => return recovered,
            Err(RetryReason::PromisesInDoubt) => {
                warn!("members disconnected or changed leader during recovery; querying again");
                cache.features.nodes.prepare_phase().restart();
            }
            Err(RetryReason::MembersNeeded) => {
                info!("some values need members that have not responded yet; waiting");
            }
            Err(RetryReason::ViewChanged) => {
                info!("membership changed during recovery; querying again");
            }
        }
    }
}

/// Returns the losses caused by starting with an empty catalog.
async fn empty_start_losses(cache: &Cache, reason: EmptyStart, keys_before: Option<u64>) -> Losses {
    let nodes = &cache.features.nodes;
    let had_members = reason == EmptyStart::NoQuorum
        || nodes.leader_record().is_some_and(|it| it.names_members())
        || keys_before.is_some();
    if !had_members {
        return Losses::default();
    }
    // Without a view these chunks cannot be trusted, but their labels show which keys were lost.
    let (inventories, _) = inventories::read(&nodes.members().all(), REMAINS_DEADLINE).await;
    let now_ms = nodes.clock().unix_ms();
    let cache = cache.clone();
    run_blocking(move || {
        let remains = inventories.decide(now_ms);
        cache.features.write_back.recover_lost(&remains.recovered);
        Losses::of_empty_start(remains, keys_before, now_ms)
    })
    .await
}

/// Waits for the platform to list the nodes and their pods, then restarts the prepare phase. On
/// timeout, recovery continues with the nodes that are already known.
async fn discover_nodes(cache: &Cache, limit: Duration) {
    let nodes = &cache.features.nodes;
    let services = nodes.platform().until_observed(Observed::Services);
    let timeout = if nodes.platform().is_inherited() {
        SERVICES_TIMEOUT
    } else {
        limit
    };
    if time::timeout(timeout, services).await.is_err() {
        warn!(
            event = "platform_unavailable",
            nodes = nodes.list().listed(),
            "node discovery timed out; querying the known nodes"
        );
    } else {
        let pods = nodes.platform().until_observed(Observed::Pods);
        let all_pods = time::timeout(PODS_TIMEOUT, pods).await.is_ok();
        let nodes = nodes.list().listed();
        info!(nodes, all_pods, "nodes discovered");
    }
    // The time spent here must not count toward the members' deadline.
    nodes.prepare_phase().restart();
}

/// The reason why a leader starts with an empty catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EmptyStart {
    /// No node has reported a view.
    NoView,
    /// Too few members have replied to trust any of them.
    NoQuorum,
}

/// Runs the prepare phase, and returns the latest view.
async fn await_view(cache: &Cache) -> Result<MembershipView, EmptyStart> {
    let nodes = &cache.features.nodes;
    let mut changes = nodes.membership().changes();
    let (mut logged, mut warned) = ((0, 0), clock::now());
    let mut needs_list = false;
    loop {
        changes.mark_unchanged();
        let is_inherited = nodes.platform().is_inherited();
        if !is_inherited && std::mem::take(&mut needs_list) {
            // The list may include more nodes, which have not had time to respond.
            discover_nodes(cache, SERVICES_TIMEOUT).await;
        }
        let (status, progress, view) = {
            let mut prepare = nodes.prepare_phase().current();
            let prepare = prepare.as_mut().expect("recovery has not ended");
            let mut status = prepare.status(clock::now());
            if let PrepareStatus::Empty | PrepareStatus::NoQuorum = status {
                // An inherited list may be stale, so it cannot prove that there is nothing to
                // recover.
                if is_inherited {
                    needs_list = true;
                    status = PrepareStatus::Wait(clock::now() + WAKE_RETRY);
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
                    "the cache cannot open until more nodes respond or are known to have exited"
                );
            }
            (status, prepare.progress(), prepare.view())
        };
        if std::mem::replace(&mut logged, progress) != progress {
            info!(
                heard = progress.0,
                of = progress.1,
                "waiting for nodes to respond"
            );
        }
        match status {
            PrepareStatus::Ready | PrepareStatus::Leased(_) => {
                return view.ok_or(EmptyStart::NoView);
            }
            PrepareStatus::Empty => return Err(EmptyStart::NoView),
            PrepareStatus::OtherLeader => {
                return step_down(cache, StepDown::OtherLeader).await;
            }
            PrepareStatus::Incompatible => return step_down(cache, StepDown::Incompatible).await,
            PrepareStatus::NoQuorum => {
                cache.features.recovery.without_quorum();
                error!(
                    event = "recovery_without_quorum",
                    "too few nodes responded; starting empty, and any data on the nodes is lost"
                );
                return Err(EmptyStart::NoQuorum);
            }
            PrepareStatus::Wait(until) => {
                // Wake up regularly to retry failed wakes.
                let (now, began) = (clock::now(), clock::boottime());
                let until = until.min(now + WAKE_RETRY);
                let _ = time::timeout_at(until.into(), changes.changed()).await;
                let waited = clock::boottime() - began;
                // While this process was paused, members may have followed another leader, and
                // deadlines may have passed without anyone waiting for replies.
                if waited > until - now + PAUSE_THRESHOLD && !fail_point("own_pauses") {
                    warn!("this proxy was paused during recovery; querying the nodes again");
                    nodes.prepare_phase().restart();
                }
                nodes.wakes().wake_all();
            }
        }
    }
}

/// Ends this term before recovery has changed anything on the nodes. Never returns.
async fn step_down<T>(cache: &Cache, why: StepDown) -> T {
    if why == StepDown::OtherLeader {
        // Replicas that start together may all campaign. A proxy without peers exits with this error.
        info!(%why, "stepping down during recovery");
    } else {
        error!(%why, "stepping down during recovery");
    }
    cache.features.nodes.termination().end(why);
    future::pending().await
}

/// The reason why a recovery attempt must be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RetryReason {
    /// Members may have followed another leader.
    PromisesInDoubt,
    /// Some value may have too few chunks, and some members have not responded yet.
    MembersNeeded,
    /// The prepare phase no longer accepts the view that the attempt used.
    ViewChanged,
}

/// Reads the inventories of the members of `view`, commits this leader's first view, and adds the
/// recovered objects to the catalog.
///
/// # Errors
///
/// Fails if fewer than a read quorum return an inventory, or if `require_all` is set and any
/// connected member does not. See [`RetryReason`] for the other cases.
async fn recover_from_view(
    cache: &Cache,
    view: &MembershipView,
    require_all: bool,
    keys_before: Option<u64>,
) -> Result<(Recovered, Losses), RetryReason> {
    stall_point("take_inventories").await;
    let nodes = &cache.features.nodes;
    let (epoch, began) = (cache.objects.epoch(), clock::now());
    // Instances outside the view may have missed deletes, so their chunks must be ignored.
    let members: Vec<Arc<Member>> = nodes
        .members()
        .all()
        .into_iter()
        .filter(|member| view.contains(member.instance) || fail_point("members_only"))
        .collect();
    let (inventories, responders) = inventories::read(&members, INVENTORY_DEADLINE).await;
    let voters = voters(&view.members);
    let is_learner = |member: &Member| {
        view.members
            .iter()
            .any(|it| it.instance == member.instance && it.learner)
    };
    let votes = responders.iter().filter(|member| !is_learner(member));
    let is_enough = votes.count() >= read_quorum(voters.len(), view.parity);
    if !is_enough || (require_all && responders.len() < members.len()) {
        return Err(RetryReason::PromisesInDoubt);
    }

    let now_ms = nodes.clock().unix_ms();
    let (absent, parity) = (
        view.members.len().saturating_sub(responders.len()),
        view.parity,
    );
    let (state, losses) = run_blocking(move || {
        let state = inventories.decide(now_ms);
        let losses = Losses::of_recovery(&state, absent, parity, keys_before, now_ms);
        (state, losses)
    })
    .await;
    // A newer release wrote these labels. Continuing would free their chunks as garbage.
    if let Some(format) = state.newer_labels {
        return step_down(cache, StepDown::NewerLabels(format)).await;
    }
    let (found, lost) = (state.recovered.len(), state.lost);
    let wait_longer = |it: &mut Prepare| it.wait_longer(clock::now());
    let may_find_more = || {
        let mut prepare = nodes.prepare_phase().current();
        prepare.as_mut().is_some_and(wait_longer)
    };
    // A removed member's chunks are ignored, and the value's other chunks may be on members that
    // have not responded yet.
    let is_removed = |it: &Arc<Member>| !view.contains(it.instance) && it.report().used_bytes > 0;
    let may_be_incomplete = lost > 0 || nodes.members().all().iter().any(is_removed);
    if may_be_incomplete && may_find_more() {
        return Err(RetryReason::MembersNeeded);
    }
    // Everything so far was read-only. The previous leader may serve until its lease expires, so
    // nothing may change before then.
    if !until_leases_end(cache, view).await {
        return Err(RetryReason::ViewChanged);
    }
    // A proposal outranks the older views even if it is never committed. Stale members that stored one
    // would look current to every later leader, so the witness must be asked first.
    if !is_allowed_by_witness(cache, view, epoch, &responders).await {
        return Err(RetryReason::PromisesInDoubt);
    }
    stall_point("succeed").await;
    // For the same reason, a view that was found in one epoch must not be proposed in a higher one.
    if cache.objects.epoch() != epoch && !fail_point("evidence_of_one_epoch") {
        return Err(RetryReason::PromisesInDoubt);
    }
    // Members that have left for another leader are silent here, and so count as lost in the end. Without them, this
    // leader would report their values as lost, and open with an empty cache.
    let is_deserted = || {
        let is_present = |member: &&Arc<Member>| nodes.members().get(member.id).is_some();
        let present = responders.iter().filter(is_present);
        let votes = present.filter(|member| !is_learner(member)).count();
        let prepare = nodes.prepare_phase().current();
        let has_rival = |prepare: &Prepare| prepare.sees_other_leader(began);
        votes < read_quorum(voters.len(), view.parity) && prepare.as_ref().is_some_and(has_rival)
    };
    if is_deserted() {
        return Err(RetryReason::PromisesInDoubt);
    }

    nodes.membership().inherit_view(view, &responders);
    let committed = time::timeout(VIEW_DEADLINE, first_view_committed(cache));
    if !fail_point("first_view_committed") && committed.await.is_err() {
        // Nothing may be served or freed before the view is committed. Otherwise a later leader
        // could use the old view, and accept chunks that this recovery ignored.
        warn!("timed out committing this leader's first view");
        return Err(RetryReason::PromisesInDoubt);
    }
    if is_deserted() {
        return Err(RetryReason::PromisesInDoubt);
    }
    if !nodes.prepare_phase().close(epoch) && !fail_point("evidence_of_one_epoch") {
        // The epoch was raised above that of another leader, which may have changed the data since
        // the inventories were read.
        return Err(RetryReason::PromisesInDoubt);
    }
    if let Some(record) = nodes.leader_record() {
        record.end_earlier_views();
    }
    // The newest removal is known only if every member reports one and no value was lost, because a
    // lost value is indistinguishable from a deleted one.
    let removed = responders.iter().map(|member| member.removed);
    let removed = removed
        .reduce(|one, other| Some(one?.max(other?)))
        .flatten();
    // A value that has expired since its commit is not adopted, which removes it too.
    let now_ms = cache.objects.now_ms();
    let expired = state
        .obsolete
        .iter()
        .filter(|it| it.expires_at.is_some_and(|at| at <= now_ms));
    let removed = removed
        .filter(|_| lost == 0)
        .map(|removed| expired.map(|it| it.version).fold(removed, Ord::max));
    let takeover = &cache.features.takeover;
    takeover.begin_term(epoch, removed, &state.superseded);
    stall_point("adopt").await;
    let (adopting, recovered) = (cache.clone(), state.recovered);
    let degraded = run_blocking(move || adopting.features.takeover.adopt(recovered)).await;
    // If a member was lost during recovery, its chunks were not in the catalog yet when the loss
    // was handled, so handle it again.
    let present: BTreeSet<MemberId> = nodes
        .members()
        .all()
        .iter()
        .map(|member| member.id)
        .collect();
    for gone in responders
        .iter()
        .filter(|member| !present.contains(&member.id))
    {
        takeover.lose_member(gone.id);
    }
    takeover.free_leftovers(&state.obsolete, state.orphans);
    let recovered = Recovered {
        objects: found,
        degraded,
        lost,
    };
    Ok((recovered, losses))
}

/// Waits until no previous leader can serve requests, and returns whether `view` is still valid.
async fn until_leases_end(cache: &Cache, view: &MembershipView) -> bool {
    loop {
        let (status, is_same) = {
            let prepare = cache.features.nodes.prepare_phase().current();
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

/// Registers this leader at the witness, if there is one, and returns whether it may send its first view
/// to `responders`. Steps down if the witness says that they are stale.
async fn is_allowed_by_witness(
    cache: &Cache,
    view: &MembershipView,
    epoch: u64,
    responders: &[Arc<Member>],
) -> bool {
    let Some(record) = cache.features.nodes.leader_record() else {
        return true;
    };
    if fail_point("witness_precedes_view") {
        return true;
    }
    let has_majority = [&view.members, &view.old_members].iter().all(|members| {
        let voters = voters(members);
        let votes = responders
            .iter()
            .filter(|member| voters.iter().any(|voter| voter.instance == member.instance));
        votes.count() >= majority(voters.len())
    });
    match record
        .acquire_with_members(view.id, epoch, has_majority)
        .await
    {
        Ok(is_allowed) => is_allowed,
        Err(why) => step_down(cache, why).await,
    }
}

/// Waits until this leader's first view is committed, either by a majority of the previous members
/// or by the witness, if there is one.
async fn first_view_committed(cache: &Cache) {
    let nodes = &cache.features.nodes;
    let witnessed = async {
        if let Some(record) = nodes.leader_record() {
            match record.acquire().await {
                Ok(()) => record.maintain().await,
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

/// Ends recovery: the cache starts serving requests, and instances that connect join the view.
fn open(cache: &Cache) {
    let nodes = &cache.features.nodes;
    // If the view is empty, do not serve until a member has joined: the instances that responded
    // during recovery may follow another leader by now.
    nodes.membership().isolate();
    let prepare = nodes.prepare_phase().end();
    let responders: BTreeSet<InstanceId> = prepare.iter().flat_map(Prepare::instances).collect();
    nodes.membership().notify_waiters();
    // Instances outside the previous view join empty, after reconciliation has freed their chunks.
    for member in nodes.members().all() {
        if responders.contains(&member.instance) && !nodes.membership().is_in_view(&member) {
            nodes.membership().returned(&member);
        }
    }
}

#[cfg(test)]
mod tests {
    use infinicache_objects::fixture::OneNode;
    use infinicache_wire::{
        ChunkId, WriteId,
        inventory::{Expiry, Page},
    };

    use super::*;
    use crate::cache::Settings;

    const SOON: PrepareTimeouts = PrepareTimeouts {
        lease: None,
        straggler_grace: Duration::ZERO,
        deadline: Duration::from_secs(60),
        longest_deadline: Duration::from_secs(60),
        dead_after: Duration::from_secs(60),
        leader_lease: Duration::from_secs(5),
    };

    #[tokio::test]
    async fn unknown_label_format_steps_down_without_freeing() {
        let OneNode {
            pool,
            cache: objects,
            member,
            ..
        } = OneNode::new().await;
        let of = objects.settings();
        let settings = Settings {
            code: of.code,
            max_object_bytes: of.max_object_bytes,
            max_composed_bytes: of.max_composed_bytes,
            epoch: of.epoch.clone(),
            presumed_capacity: of.presumed_capacity,
            min_nodes: of.min_nodes,
            survive_host: of.survive_host,
            scale_up_wait: of.scale_up_wait,
            place_deadline: of.place_deadline,
            small_value_bytes: of.small_value_bytes,
            hot_cache: of.hot_cache.clone(),
            proxies: of.proxies.clone(),
            peer_format: of.peer_format.clone(),
            log: of.log.clone(),
            buffer_bytes: of.buffer_bytes,
            policies: Arc::default(),
            store_metrics: Default::default(),
        };
        let cache = Cache::new(settings, pool.nodes.clone());
        let (epoch, sequence, index) = (1, 2, 0);
        let write = WriteId { epoch, sequence };
        let mut page = Page::default();
        assert!(page.push(ChunkId { write, index }, 1, Expiry::default(), &[7, 1]));
        pool.set_inventory(page.into_bytes());

        prepare(&cache, 1, SOON);
        let nodes = cache.features.nodes.clone();
        let link = nodes.members().get(member).and_then(|it| it.link());
        // Recovery wakes the node, which then reconnects.
        link.expect("the member is connected").mux().close();
        let running = run(cache, None, None, false);
        let why = tokio::select! {
            _ = running => panic!("the cache must not open"),
            why = nodes.termination().wait() => why,
        };
        assert_eq!(why, StepDown::NewerLabels(7));
        assert_eq!(pool.freed(), 0);
    }
}
