//! Tests of the pool with a scripted node.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use infinicache_wire::{
    MemberId,
    control::{NodeState, WakeFailure},
};
use tokio::time;

use super::{fixture::*, member::Member, *};
use crate::node::lifecycle::LifecycleTimings;

mod observed;

#[tokio::test]
async fn a_node_is_woken_once_for_all_who_need_it() {
    let pool = Pool::new(TIMING).await;
    let all = (0..50).map(|_| pool.awake());
    let members = futures_util::future::join_all(all).await;
    assert!(members.iter().all(|member| member.id == members[0].id));
    assert_eq!(pool.whims.wakes(), 1);
    assert_eq!(
        pool.counted("infinicache_proxy_wakes_total{result=\"woken\"}"),
        1
    );
}

#[tokio::test]
async fn a_node_that_never_dials_back_holds_up_no_caller_and_the_proxy_reports_it() {
    let hasty = LifecycleTimings {
        wake_deadline: Duration::from_millis(300),
        ..TIMING
    };
    let pool = Pool::new(hasty).await;
    pool.whims.stays_away.store(true, Relaxed);
    assert!(pool.ensure(Duration::from_millis(100)).await.is_none());
    pool.until("the wake counts as failed", |pool| {
        pool.view().wake_failure == Some(WakeFailure::NeverDialled)
    })
    .await;
    let failures = "infinicache_proxy_wake_failures_total{reason=\"never_dialled\"}";
    assert!(pool.counted(failures) >= 1);

    pool.whims.stays_away.store(false, Relaxed);
    pool.until("it can be tried again", |pool| {
        !pool.nodes.availability().usable().is_empty()
    })
    .await;
    pool.awake().await;
    assert_eq!(pool.view().wake_failure, None);
}

#[tokio::test]
async fn a_node_that_speaks_no_protocol_of_this_proxy_is_refused_and_counted() {
    let pool = Pool::new(TIMING).await;
    pool.whims.is_newer.store(true, Relaxed);
    assert!(pool.ensure(Duration::from_millis(10)).await.is_none());
    pool.until("it is refused", |pool| {
        pool.whims.refusals.load(Relaxed) == 1
    })
    .await;
    assert_eq!(
        pool.counted("infinicache_proxy_nodes_incompatible_total"),
        1
    );
    assert!(pool.nodes.members().all().is_empty());
}

#[tokio::test]
async fn a_new_member_counts_only_once_it_answers_for_it_may_hold_something_until_then() {
    let pool = Pool::new(TIMING).await;
    pool.fall_silent();
    assert!(pool.ensure(Duration::from_millis(10)).await.is_none());
    pool.until("it is linked", |pool| {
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
async fn who_waits_for_the_right_to_answer_has_it_once_a_majority_vouches_for_the_run() {
    let pool = Pool::new(TIMING).await;
    pool.nodes.membership().isolate();
    let mut waiting = std::pin::pin!(pool.nodes.membership().until_may_answer());
    assert!(futures_util::poll!(&mut waiting).is_pending());
    tokio::join!(pool.awake(), waiting);
    assert!(pool.nodes.lease().may_answer());
}

#[tokio::test]
async fn an_instance_that_joins_anew_counts_as_the_member_that_it_is_now_alone() {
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
async fn removing_a_member_that_is_gone_takes_nothing() {
    let pool = Pool::new(TIMING).await;
    let nobody = MemberId(pool.awake().await.id.0 + 1);
    assert!(pool.nodes.membership().remove_silent(&[nobody]).await);
}

#[tokio::test]
async fn a_member_that_answers_pings_needs_no_preflight() {
    let pool = Pool::new(TIMING).await;
    let member = pool.awake().await;
    let until = Instant::now() + TIMING.preflight_freshness * 3;
    while Instant::now() < until {
        time::sleep(Duration::from_millis(20)).await;
    }
    pool.until("it was heard of lately", |pool| !pool.view().slow)
        .await;
    assert_eq!(pool.awake().await.id, member.id);
    assert_eq!(pool.whims.wakes(), 1);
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
async fn a_silent_member_is_pinged_then_woken_and_is_the_member_that_it_was() {
    let pool = Pool::new(TIMING).await;
    let member = pool.awake().await;
    let before = pool.nodes.availability().link(member.id).unwrap();
    pool.fall_silent();
    pool.until("it is ranked behind those that are heard", |pool| {
        pool.view().slow && pool.nodes.availability().usable()[0].member.is_none()
    })
    .await;
    assert!(
        pool.nodes.availability().link(member.id).is_some(),
        "the caller does not wait"
    );
    pool.until("it is woken", |pool| pool.whims.wakes() == 2)
        .await;
    assert!(pool.counted("infinicache_proxy_preflights_total{result=\"sent\"}") >= 1);
    assert!(pool.counted("infinicache_proxy_preflights_total{result=\"late\"}") >= 1);
    assert!(pool.counted("infinicache_proxy_preflights_total{result=\"rewoken\"}") >= 1);

    pool.whims.is_silent.store(false, Relaxed);
    assert_eq!(pool.awake().await.id, member.id);
    pool.until("the old link gives way to the new one", |_| {
        before.mux().is_closed()
    })
    .await;
    assert_eq!(pool.counted("infinicache_proxy_nodes_lost_total"), 0);
}

#[tokio::test]
async fn a_member_that_answers_its_preflight_is_not_woken() {
    let rarely = LifecycleTimings {
        ping_every: Duration::from_secs(600),
        ..TIMING
    };
    let pool = Pool::new(rarely).await;
    let member = pool.awake().await;
    pool.until("it is silent", |pool| pool.view().slow).await;
    assert_eq!(pool.awake().await.id, member.id);
    assert_eq!(pool.whims.wakes(), 1);
    let answered = "infinicache_proxy_preflights_total{result=\"answered\"}";
    pool.until("it is counted", |pool| pool.counted(answered) == 1)
        .await;
}

#[tokio::test]
async fn a_member_that_rests_is_woken_over_the_link_that_is_there_when_it_is_needed() {
    let pool = Pool::new(TIMING).await;
    let member = pool.resting().await;
    assert_eq!(pool.view().state, NodeState::Active);
    assert_eq!(pool.whims.wakes(), 1, "no caller needs it");

    let link = pool
        .nodes
        .availability()
        .link(member.id)
        .expect("the caller does not wait");
    pool.until("it is woken", |pool| pool.whims.wakes() == 2)
        .await;
    let resumed = "infinicache_proxy_wakes_total{result=\"resumed\"}";
    pool.until("it is counted", |pool| pool.counted(resumed) == 1)
        .await;
    assert!(!pool.view().resting);
    assert!(!link.mux().is_closed(), "its session is the one it had");
    let goodbyes = "infinicache_proxy_node_byes_total{reason=\"session_over\"}";
    assert_eq!(pool.counted(goodbyes), 1);
}

#[tokio::test]
async fn an_instance_that_answers_in_a_members_place_comes_with_a_session_of_its_own() {
    let pool = Pool::new(TIMING).await;
    let first = pool.resting().await;
    // The platform has put another process in its place, which the next wake reaches.
    pool.whims.before.store(1, Relaxed);
    pool.nodes
        .availability()
        .link(first.id)
        .expect("the caller does not wait");
    pool.until("it dials with the session that is taken", |pool| {
        pool.whims.refusals.load(Relaxed) == 1
    })
    .await;
    pool.until("it is a member", |pool| {
        pool.nodes.members().all().len() == 2
    })
    .await;
    let second = pool.awake().await;
    assert_ne!(second.instance, first.instance);
    assert_eq!(pool.whims.wakes(), 3);
    let joined = "infinicache_proxy_nodes_joined_total";
    assert_eq!(pool.counted(joined), 2, "over one link each");
}

#[tokio::test]
async fn a_member_that_is_asked_to_dial_anew_and_does_not_is_woken() {
    let preflight_freshness = Duration::from_millis(500);
    let pool = Pool::new(LifecycleTimings {
        preflight_freshness,
        ..TIMING
    })
    .await;
    let member = pool.awake().await;
    pool.nodes.prepare_phase().restart();
    pool.until("it is linked again", |_| member.link().is_some())
        .await;
}

#[tokio::test]
async fn a_member_that_is_gone_before_it_joins_stays_out_of_the_view() {
    let pool = Pool::new(TIMING).await;
    let (membership, gone) = (pool.nodes.membership(), Arc::new(Member::of(MemberId(9))));
    membership.join(&gone);
    assert!(!membership.may_be_member(gone.id));
    membership.returned(&gone);
    membership.readmit(&gone, true);
    assert!(!membership.may_be_member(gone.id));
}
