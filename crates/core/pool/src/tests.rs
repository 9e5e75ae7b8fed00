//! Tests of the pool with a scripted node.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use infinicache_wire::{
    MemberId, NodeClass,
    control::{NodeState, WakeFailure},
};
use tokio::time;

use crate::{
    LifecycleTimings, Member,
    fixture::{Pool, TIMING},
};

mod observed;

#[tokio::test]
async fn concurrent_callers_share_one_wake() {
    let pool = Pool::new(TIMING).await;
    let all = (0..50).map(|_| pool.awake());
    let members = futures_util::future::join_all(all).await;
    assert!(members.iter().all(|member| member.id == members[0].id));
    assert_eq!(pool.script.wakes(), 1);
    assert_eq!(
        pool.metric("infinicache_proxy_wakes_total{result=\"woken\"}"),
        1
    );
}

#[tokio::test]
async fn node_that_never_connects_is_reported() {
    let short_deadline = LifecycleTimings {
        // Long enough for the response to the wake, whose absence would be another failure.
        wake_deadline: Duration::from_secs(2),
        ..TIMING
    };
    let pool = Pool::new(short_deadline).await;
    pool.script.never_connects.store(true, Relaxed);
    assert!(pool.ensure(Duration::from_millis(100)).await.is_none());
    pool.until("the wake counts as failed", |pool| {
        pool.view().wake_failure == Some(WakeFailure::NeverDialled)
    })
    .await;
    let failures = "infinicache_proxy_wake_failures_total{reason=\"never_dialled\"}";
    assert!(pool.metric(failures) >= 1);

    pool.script.never_connects.store(false, Relaxed);
    pool.until("the backoff elapses", |pool| {
        !pool.nodes.availability().usable().is_empty()
    })
    .await;
    pool.awake().await;
    assert_eq!(pool.view().wake_failure, None);
}

#[tokio::test]
async fn node_that_keeps_failing_provides_no_room_while_it_is_retried() {
    let timing = LifecycleTimings {
        lost_after: Duration::from_secs(1),
        wake_deadline: Duration::from_millis(200),
        ..TIMING
    };
    let pool = Pool::new(timing).await;
    let availability = pool.nodes.availability();
    assert_eq!(availability.providing_room(NodeClass::Memory).len(), 1);
    pool.script.never_connects.store(true, Relaxed);
    let retrying = async {
        while availability.usable().is_empty()
            || !availability.providing_room(NodeClass::Memory).is_empty()
        {
            assert!(pool.ensure(Duration::from_millis(20)).await.is_none());
            time::sleep(Duration::from_millis(20)).await;
        }
    };
    let retried = time::timeout(Duration::from_secs(30), retrying).await;
    retried.expect("the node is usable, but provides no room");
}

#[tokio::test]
async fn incompatible_node_is_rejected_and_counted() {
    let pool = Pool::new(TIMING).await;
    pool.script.is_newer.store(true, Relaxed);
    assert!(pool.ensure(Duration::from_millis(10)).await.is_none());
    pool.until("the node is rejected", |pool| {
        pool.script.refusals.load(Relaxed) == 1
    })
    .await;
    assert_eq!(pool.metric("infinicache_proxy_nodes_incompatible_total"), 1);
    assert!(pool.nodes.members().all().is_empty());
}

#[tokio::test]
async fn new_member_joins_the_view_only_after_replying() {
    let pool = Pool::new(TIMING).await;
    pool.stop_replying();
    assert!(pool.ensure(Duration::from_millis(10)).await.is_none());
    pool.until("the node connects", |pool| {
        !pool.nodes.members().all().is_empty()
    })
    .await;
    assert!(
        !pool
            .nodes
            .membership()
            .may_be_member(pool.nodes.members().all()[0].id)
    );
}

#[tokio::test]
async fn lease_is_granted_after_majority_ack() {
    let pool = Pool::new(TIMING).await;
    pool.nodes.membership().isolate();
    let mut waiting = std::pin::pin!(pool.nodes.membership().until_may_serve());
    assert!(futures_util::poll!(&mut waiting).is_pending());
    tokio::join!(pool.awake(), waiting);
    assert!(pool.nodes.lease().may_serve());
}

#[tokio::test]
async fn leader_without_a_lease_keeps_waking_an_empty_member() {
    let pool = Pool::new(LifecycleTimings {
        wake_deadline: Duration::from_secs(2),
        ..TIMING
    })
    .await;
    let killed = pool.awake().await;
    pool.script.never_connects.store(true, Relaxed);
    pool.kill(&killed);
    pool.until("the first wake fails and the lease ends", |pool| {
        pool.view().wake_failure.is_some() && !pool.nodes.lease().may_serve()
    })
    .await;

    pool.script.never_connects.store(false, Relaxed);
    pool.until("a successor grants the lease", |pool| {
        pool.view().member != Some(killed.id) && pool.nodes.lease().may_serve()
    })
    .await;
}

#[tokio::test]
async fn rejoining_instance_loses_its_old_member_id() {
    let pool = Pool::new(TIMING).await;
    let before = pool.awake().await.id;
    let now = Arc::new(Member::of(MemberId(before.0 + 1)));
    pool.nodes.members().insert(&now);
    pool.nodes.membership().join(&now);
    assert!(
        pool.nodes.membership().may_be_member(now.id)
            && !pool.nodes.membership().may_be_member(before)
    );
}

#[tokio::test]
async fn removing_an_unknown_member_succeeds() {
    let pool = Pool::new(TIMING).await;
    let nobody = MemberId(pool.awake().await.id.0 + 1);
    assert!(pool.nodes.membership().remove_unresponsive(&[nobody]).await);
}

#[tokio::test]
async fn responsive_member_needs_no_preflight() {
    // A stall of this length would make the member count as unresponsive.
    let preflight_freshness = Duration::from_secs(2);
    let pool = Pool::new(LifecycleTimings {
        preflight_freshness,
        ..TIMING
    })
    .await;
    let member = pool.awake().await;
    time::sleep(preflight_freshness * 3 / 2).await;
    pool.until("the member is fresh", |pool| !pool.view().slow)
        .await;
    assert_eq!(pool.awake().await.id, member.id);
    assert_eq!(pool.script.wakes(), 1);
    assert_eq!(
        pool.nodes.availability().usable()[0]
            .member
            .as_ref()
            .unwrap()
            .id,
        member.id
    );
}

#[tokio::test]
async fn unresponsive_member_is_woken_and_keeps_its_id() {
    let pool = Pool::new(TIMING).await;
    let member = pool.awake().await;
    let before = pool.nodes.availability().link(member.id).unwrap();
    pool.stop_replying();
    pool.until("the member counts as slow", |pool| {
        pool.view().slow && pool.nodes.availability().usable()[0].member.is_none()
    })
    .await;
    assert!(
        pool.nodes.availability().link(member.id).is_some(),
        "the caller does not wait"
    );
    pool.until("the node is woken", |pool| pool.script.wakes() == 2)
        .await;
    assert!(pool.metric("infinicache_proxy_preflights_total{result=\"sent\"}") >= 1);
    assert!(pool.metric("infinicache_proxy_preflights_total{result=\"late\"}") >= 1);
    assert!(pool.metric("infinicache_proxy_preflights_total{result=\"rewoken\"}") >= 1);

    pool.script.is_silent.store(false, Relaxed);
    assert_eq!(pool.awake().await.id, member.id);
    pool.until("the old link is closed", |_| before.mux().is_closed())
        .await;
    assert_eq!(pool.metric("infinicache_proxy_nodes_lost_total"), 0);
}

#[tokio::test]
async fn successful_preflight_causes_no_wake() {
    let rarely = LifecycleTimings {
        ping_every: Duration::from_secs(600),
        ..TIMING
    };
    let pool = Pool::new(rarely).await;
    let member = pool.awake().await;
    pool.until("the member counts as slow", |pool| pool.view().slow)
        .await;
    assert_eq!(pool.awake().await.id, member.id);
    assert_eq!(pool.script.wakes(), 1);
    let answered = "infinicache_proxy_preflights_total{result=\"answered\"}";
    pool.until("the preflight is counted", |pool| {
        pool.metric(answered) == 1
    })
    .await;
}

#[tokio::test]
async fn resting_member_is_resumed_over_its_link() {
    let pool = Pool::new(TIMING).await;
    let member = pool.resting().await;
    assert_eq!(pool.view().state, NodeState::Active);
    assert_eq!(pool.script.wakes(), 1, "no caller needs it");

    let link = pool
        .nodes
        .availability()
        .link(member.id)
        .expect("the caller does not wait");
    pool.until("the node is woken", |pool| pool.script.wakes() == 2)
        .await;
    let resumed = "infinicache_proxy_wakes_total{result=\"resumed\"}";
    pool.until("the wake is counted", |pool| pool.metric(resumed) == 1)
        .await;
    assert!(!pool.view().resting);
    assert!(!link.mux().is_closed(), "the session is unchanged");
    let goodbyes = "infinicache_proxy_node_byes_total{reason=\"session_over\"}";
    assert_eq!(pool.metric(goodbyes), 1);
}

#[tokio::test]
async fn replacement_instance_gets_its_own_session() {
    let pool = Pool::new(TIMING).await;
    let first = pool.resting().await;
    // Knative has started another instance, which the next wake reaches.
    pool.script.restarts.store(1, Relaxed);
    pool.nodes
        .availability()
        .link(first.id)
        .expect("the caller does not wait");
    pool.until("the new instance is rejected for the old session", |pool| {
        pool.script.refusals.load(Relaxed) == 1
    })
    .await;
    pool.until("the new instance joins", |pool| {
        pool.nodes.members().all().len() == 2
    })
    .await;
    let second = pool.awake().await;
    assert_ne!(second.instance, first.instance);
    assert_eq!(pool.script.wakes(), 3);
    let joined = "infinicache_proxy_nodes_joined_total";
    assert_eq!(pool.metric(joined), 2, "each instance joined once");
}

#[tokio::test]
async fn member_that_does_not_reconnect_is_woken() {
    let preflight_freshness = Duration::from_millis(500);
    let pool = Pool::new(LifecycleTimings {
        preflight_freshness,
        ..TIMING
    })
    .await;
    let member = pool.awake().await;
    pool.nodes.prepare_phase().restart();
    pool.until("the member reconnects", |_| member.link().is_some())
        .await;
}

/// Otherwise views would be sent to it, instead of the new member of its instance.
#[tokio::test]
async fn replaced_member_is_lost_when_a_recovery_drops_its_link() {
    let pool = Pool::new(TIMING).await;
    let first = pool.resting().await;
    first.memory.allocate(1);
    pool.script.restarts.store(1, Relaxed);
    pool.nodes.availability().link(first.id);
    pool.until("the new instance joins", |pool| {
        pool.nodes.members().all().len() == 2
    })
    .await;
    pool.nodes.prepare_phase().restart();
    pool.until("the replaced member is lost", |pool| {
        !pool.nodes.members().contains(first.id)
    })
    .await;
}

#[tokio::test]
async fn lost_member_cannot_join_the_view() {
    let pool = Pool::new(TIMING).await;
    let (membership, gone) = (pool.nodes.membership(), Arc::new(Member::of(MemberId(9))));
    membership.join(&gone);
    assert!(!membership.may_be_member(gone.id));
    membership.returned(&gone);
    membership.readmit(&gone, true);
    assert!(!membership.may_be_member(gone.id));
}
