use super::*;

const TIMING: LifecycleTimings = LifecycleTimings {
    ping_every: Duration::from_secs(1),
    lost_after: Duration::from_secs(10),
    dead_after: Duration::from_secs(900),
    preflight_freshness: Duration::from_secs(2),
    wake_deadline: Duration::from_secs(5),
    wake_backoff: Duration::from_secs(1),
    keep_awake_every: Duration::from_secs(20),
};
const FIRST: MemberId = MemberId(1);
const SECOND: MemberId = MemberId(2);
const OLD: InstanceId = InstanceId(1);
const NEW: InstanceId = InstanceId(2);
const REFUSED: WakeFailure = WakeFailure::Refused;

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Returns a node whose first instance has just joined, and the time of that.
fn active() -> (Lifecycle, Instant) {
    let start = Instant::now();
    let mut lifecycle = Lifecycle::new(TIMING, 1);
    assert_eq!(lifecycle.wanted(start), Some(LifecycleAction::Wake));
    assert_eq!(lifecycle.joined(OLD, FIRST, start), None);
    (lifecycle, start)
}

fn receive_from_first(lifecycle: &mut Lifecycle, then: Instant) {
    if let Some(it) = lifecycle.current_if(FIRST) {
        it.record_activity(then);
    }
}

fn preflight_expires(lifecycle: &mut Lifecycle, sent: Instant) -> bool {
    let current = lifecycle.current_if(FIRST);
    current.is_some_and(|it| it.expire_preflight(sent))
}

fn stays(lifecycle: &Lifecycle, member: MemberId) -> bool {
    let current = lifecycle.current();
    current.is_some_and(|it| it.id == member && !it.is_draining())
}

#[test]
fn sleeping_node_is_woken_only_once() {
    let now = Instant::now();
    let mut lifecycle = Lifecycle::new(TIMING, 1);
    assert_eq!(lifecycle.state(), NodeState::Asleep);
    assert_eq!(lifecycle.wanted(now), Some(LifecycleAction::Wake));
    assert_eq!(lifecycle.wanted(now), None);
    assert_eq!(lifecycle.state(), NodeState::Waking);
    lifecycle.joined(OLD, FIRST, now);
    assert_eq!(lifecycle.wanted(now), None);
    assert_eq!(lifecycle.active(), Some(FIRST));
}

#[test]
fn unanswered_wake_fails_and_backs_off() {
    let start = Instant::now();
    let mut lifecycle = Lifecycle::new(TIMING, 1);
    lifecycle.wanted(start);
    assert!(lifecycle.tick(start + seconds(4), false).is_empty());
    assert_eq!(
        lifecycle.tick(start + seconds(5), false),
        [LifecycleAction::NeverDialled]
    );
    assert_eq!(lifecycle.state(), NodeState::Lost);
    assert_eq!(
        lifecycle.backoff().failure(),
        Some(WakeFailure::NeverDialled)
    );
    assert!(!lifecycle.is_usable(start + seconds(5)));
    assert_eq!(lifecycle.wanted(start + seconds(5)), None);
    assert!(lifecycle.is_usable(start + seconds(6)));
    assert_eq!(
        lifecycle.wanted(start + seconds(6)),
        Some(LifecycleAction::Wake)
    );
    lifecycle.wake_failed(REFUSED, start + seconds(6));
    assert_eq!(
        lifecycle.wanted(start + seconds(7)),
        None,
        "the backoff doubles"
    );
    assert_eq!(
        lifecycle.wanted(start + seconds(8)),
        Some(LifecycleAction::Wake)
    );
}

#[test]
fn unresponsive_member_is_pinged_then_suspected() {
    let (mut lifecycle, start) = active();
    assert_eq!(
        lifecycle.tick(start + seconds(1), false),
        [LifecycleAction::Ping(FIRST)]
    );
    receive_from_first(&mut lifecycle, start + seconds(1));
    for second in 2..11 {
        assert_eq!(
            lifecycle.tick(start + seconds(second), false),
            [LifecycleAction::Ping(FIRST)]
        );
    }
    let suspected = [
        LifecycleAction::Suspect(FIRST),
        LifecycleAction::Ping(FIRST),
    ];
    assert_eq!(lifecycle.tick(start + seconds(11), false), suspected);
    assert_eq!(
        lifecycle.state(),
        NodeState::Active,
        "the member may recover"
    );
}

#[test]
fn suspected_member_is_lost_if_still_unresponsive() {
    let (mut lifecycle, start) = active();
    assert!(!lifecycle.lose_if_unresponsive(FIRST, start + seconds(9)));
    assert!(!lifecycle.lose_if_unresponsive(SECOND, start + seconds(10)));
    assert!(lifecycle.lose_if_unresponsive(FIRST, start + seconds(10)));
    assert_eq!(lifecycle.state(), NodeState::Asleep);
}

#[test]
fn member_is_lost_after_dead_timeout() {
    let (mut lifecycle, start) = active();
    let almost = start + seconds(899);
    assert!(
        !lifecycle
            .tick(almost, true)
            .contains(&LifecycleAction::Lost(FIRST))
    );
    assert_eq!(
        lifecycle.tick(start + seconds(900), true),
        [LifecycleAction::Lost(FIRST)]
    );
    assert_eq!(lifecycle.state(), NodeState::Asleep);
}

#[test]
fn suspected_member_with_data_is_woken() {
    let (mut lifecycle, start) = active();
    let actions = lifecycle.tick(start + seconds(10), true);
    assert!(actions.contains(&LifecycleAction::Wake), "{actions:?}");
    assert!(
        !lifecycle
            .tick(start + seconds(11), true)
            .contains(&LifecycleAction::Wake)
    );
    assert_eq!(
        lifecycle.joined(NEW, SECOND, start + seconds(12)),
        Some(LifecycleAction::Evacuate(FIRST))
    );
}

#[test]
fn only_node_with_data_is_kept_awake() {
    let (mut lifecycle, start) = active();
    receive_from_first(&mut lifecycle, start + seconds(30));
    let with_data = lifecycle.tick(start + seconds(20), true);
    assert!(with_data.contains(&LifecycleAction::KeepAwake));
    assert!(
        !lifecycle
            .tick(start + seconds(21), true)
            .contains(&LifecycleAction::KeepAwake)
    );
    assert!(
        !lifecycle
            .tick(start + seconds(40), false)
            .contains(&LifecycleAction::KeepAwake)
    );
}

#[test]
fn reconnecting_instance_keeps_its_member_id() {
    let (mut lifecycle, start) = active();
    assert_eq!(
        lifecycle.unlinked(FIRST, start),
        Some(LifecycleAction::Wake)
    );
    assert_eq!(lifecycle.active(), None);
    assert!(
        lifecycle
            .current()
            .is_some_and(|it| (it.id, it.instance) == (FIRST, OLD))
    );
    assert_eq!(lifecycle.joined(OLD, FIRST, start), None);
    assert_eq!(lifecycle.active(), Some(FIRST));
}

#[test]
fn disconnected_member_is_lost_when_replaced() {
    let (mut lifecycle, start) = active();
    lifecycle.unlinked(FIRST, start);
    assert_eq!(
        lifecycle.joined(NEW, SECOND, start),
        Some(LifecycleAction::Lost(FIRST))
    );
    assert_eq!(lifecycle.active(), Some(SECOND));
    receive_from_first(&mut lifecycle, start + seconds(5));
    assert_eq!(
        lifecycle.current().map(|it| it.last_seen),
        Some(start),
        "the replaced member's activity is ignored"
    );
}

#[test]
fn connected_member_is_evacuated_when_replaced() {
    let (mut lifecycle, start) = active();
    assert_eq!(
        lifecycle.joined(NEW, SECOND, start),
        Some(LifecycleAction::Evacuate(FIRST))
    );
    assert_eq!(lifecycle.active(), Some(SECOND));
}

#[test]
fn disconnected_member_is_suspected() {
    let (mut lifecycle, start) = active();
    lifecycle.unlinked(FIRST, start);
    lifecycle.wake_failed(REFUSED, start);
    let actions = lifecycle.tick(start + seconds(10), true);
    assert!(
        actions.contains(&LifecycleAction::Suspect(FIRST)),
        "{actions:?}"
    );
}

#[test]
fn disconnected_member_with_data_is_woken_repeatedly() {
    let (mut lifecycle, start) = active();
    assert_eq!(
        lifecycle.unlinked(FIRST, start),
        Some(LifecycleAction::Wake)
    );
    assert!(
        lifecycle.tick(start + seconds(1), true).is_empty(),
        "a wake is pending"
    );
    lifecycle.wake_failed(REFUSED, start + seconds(1));
    assert!(
        lifecycle.tick(start + seconds(1), true).is_empty(),
        "backed off"
    );
    assert!(
        lifecycle.tick(start + seconds(2), false).is_empty(),
        "the member holds no data"
    );
    assert_eq!(
        lifecycle.tick(start + seconds(2), true),
        [LifecycleAction::Wake]
    );
    assert_eq!(
        lifecycle.joined(NEW, SECOND, start),
        Some(LifecycleAction::Lost(FIRST))
    );
}

#[test]
fn draining_member_coexists_with_its_successor() {
    let (mut lifecycle, start) = active();
    lifecycle.current_if(FIRST).unwrap().start_draining();
    assert_eq!(lifecycle.state(), NodeState::Draining);
    assert_eq!(lifecycle.active(), None);
    assert!(lifecycle.is_usable(start), "a wake can start a successor");
    assert_eq!(lifecycle.wanted(start), Some(LifecycleAction::Wake));
    assert_eq!(lifecycle.joined(NEW, SECOND, start), None);
    assert_eq!(lifecycle.active(), Some(SECOND));
    assert_eq!(
        lifecycle.unlinked(FIRST, start),
        None,
        "the member has been replaced"
    );
}

#[test]
fn backoff_is_jittered_over_its_second_half() {
    let start = Instant::now();
    let waits: Vec<Duration> = (0..100)
        .map(|seed| {
            let mut lifecycle = Lifecycle::new(TIMING, seed);
            lifecycle.wanted(start);
            assert!(lifecycle.wake_failed(REFUSED, start));
            let retry =
                (0..).find(|millis| lifecycle.is_usable(start + Duration::from_millis(*millis)));
            Duration::from_millis(retry.unwrap())
        })
        .collect();
    let (least, most) = (waits.iter().min().unwrap(), waits.iter().max().unwrap());
    assert!(*least >= TIMING.wake_backoff / 2);
    assert!(*most <= TIMING.wake_backoff);
    assert!(
        *most - *least > TIMING.wake_backoff / 3,
        "{least:?} {most:?}"
    );
}

#[test]
fn wake_failure_after_connecting_is_ignored() {
    let (mut lifecycle, start) = active();
    assert!(!lifecycle.wake_failed(WakeFailure::TimedOut, start));
    assert_eq!(lifecycle.backoff().failure(), None);
    assert!(lifecycle.is_usable(start));
}

#[test]
fn node_keeps_failing_from_the_lost_timeout_until_it_joins() {
    let start = Instant::now();
    let mut lifecycle = Lifecycle::new(TIMING, 1);
    for (elapsed, expected) in [(0, false), (5, false), (10, true), (15, true)] {
        let now = start + seconds(elapsed);
        assert_eq!(lifecycle.wanted(now), Some(LifecycleAction::Wake));
        lifecycle.wake_failed(REFUSED, now);
        assert_eq!(lifecycle.keeps_failing(now), expected, "{elapsed} s");
    }
    lifecycle.joined(OLD, FIRST, start + seconds(20));
    assert!(!lifecycle.keeps_failing(start + seconds(20)));
}

#[test]
fn old_failures_do_not_count_against_a_node_that_nobody_has_retried() {
    let start = Instant::now();
    let mut lifecycle = Lifecycle::new(TIMING, 1);
    lifecycle.wanted(start);
    lifecycle.wake_failed(REFUSED, start);
    let later = start + seconds(60);
    assert!(!lifecycle.keeps_failing(later));
    assert_eq!(lifecycle.wanted(later), Some(LifecycleAction::Wake));
    assert!(!lifecycle.keeps_failing(later));
}

#[test]
fn wake_failure_is_reported_until_a_wake_succeeds() {
    let start = Instant::now();
    let mut lifecycle = Lifecycle::new(TIMING, 1);
    lifecycle.wanted(start);
    lifecycle.wake_failed(WakeFailure::Fenced, start);
    assert_eq!(lifecycle.backoff().failure(), Some(WakeFailure::Fenced));
    lifecycle.wanted(start + seconds(1));
    assert_eq!(lifecycle.backoff().failure(), Some(WakeFailure::Fenced));
    lifecycle.joined(OLD, FIRST, start + seconds(1));
    assert_eq!(lifecycle.backoff().failure(), None);
}

#[test]
fn recently_active_member_needs_no_preflight() {
    let (mut lifecycle, start) = active();
    let just_fresh = start + seconds(2) - Duration::from_millis(1);
    assert!(lifecycle.is_fresh(just_fresh));
    assert_eq!(lifecycle.relied_on(just_fresh), None);
    receive_from_first(&mut lifecycle, start + seconds(1));
    assert_eq!(lifecycle.relied_on(start + seconds(2)), None);
    assert_eq!(
        lifecycle.relied_on(start + seconds(3)),
        Some(LifecycleAction::Preflight(FIRST, start + seconds(3)))
    );
}

#[test]
fn only_one_preflight_is_pending_at_a_time() {
    let (mut lifecycle, start) = active();
    let sent = start + seconds(2);
    assert!(!lifecycle.is_fresh(sent));
    assert_eq!(
        lifecycle.relied_on(sent),
        Some(LifecycleAction::Preflight(FIRST, sent))
    );
    assert_eq!(lifecycle.relied_on(sent), None);
    receive_from_first(&mut lifecycle, sent + Duration::from_millis(1));
    assert!(lifecycle.is_fresh(sent + seconds(1)));
    assert!(!preflight_expires(&mut lifecycle, sent), "answered");
    assert_eq!(
        lifecycle.relied_on(sent + seconds(3)),
        Some(LifecycleAction::Preflight(FIRST, sent + seconds(3)))
    );
}

#[test]
fn failed_preflight_wakes_but_keeps_the_member() {
    let (mut lifecycle, start) = active();
    let sent = start + seconds(2);
    lifecycle.relied_on(sent);
    assert!(preflight_expires(&mut lifecycle, sent));
    let late = sent + seconds(1);
    assert_eq!(lifecycle.doubted(FIRST, late), Some(LifecycleAction::Wake));
    assert_eq!(lifecycle.active(), Some(FIRST), "the link may only be slow");
    assert_eq!(lifecycle.doubted(FIRST, late), None, "it is being woken");
    assert_eq!(
        lifecycle.relied_on(late),
        Some(LifecycleAction::Preflight(FIRST, late))
    );

    assert_eq!(lifecycle.joined(OLD, FIRST, late), None);
    assert!(lifecycle.is_fresh(late));
    assert_eq!(
        lifecycle.tick(late + seconds(5), false),
        [LifecycleAction::Ping(FIRST)]
    );
    assert_eq!(lifecycle.backoff().failure(), None);
}

#[test]
fn failed_preflight_can_lead_to_replacement() {
    let (mut lifecycle, start) = active();
    let sent = start + seconds(2);
    lifecycle.relied_on(sent);
    assert!(preflight_expires(&mut lifecycle, sent));
    lifecycle.doubted(FIRST, sent);
    assert_eq!(
        lifecycle.joined(NEW, SECOND, sent),
        Some(LifecycleAction::Evacuate(FIRST))
    );
    assert!(!preflight_expires(&mut lifecycle, sent));
    assert_eq!(lifecycle.doubted(FIRST, sent), None);
}

#[test]
fn failed_wake_of_unresponsive_member_backs_off() {
    let (mut lifecycle, start) = active();
    let sent = start + seconds(2);
    lifecycle.relied_on(sent);
    preflight_expires(&mut lifecycle, sent);
    lifecycle.doubted(FIRST, sent);
    assert!(lifecycle.wake_failed(WakeFailure::TimedOut, sent));
    assert_eq!(lifecycle.doubted(FIRST, sent), None);
    assert_eq!(
        lifecycle.doubted(FIRST, sent + seconds(1)),
        Some(LifecycleAction::Wake)
    );
    assert_eq!(lifecycle.backoff().failure(), Some(WakeFailure::TimedOut));
}

#[test]
fn draining_member_stays_draining_when_woken() {
    let (mut lifecycle, start) = active();
    lifecycle.current_if(FIRST).unwrap().start_draining();
    assert_eq!(lifecycle.wanted(start), Some(LifecycleAction::Wake));
    assert_eq!(lifecycle.joined(OLD, FIRST, start), None);
    assert_eq!(lifecycle.state(), NodeState::Draining);
    assert_eq!(lifecycle.active(), None);
    assert!(!lifecycle.is_usable(start), "the node is backing off");
    assert!(lifecycle.is_usable(start + seconds(2)));
}

#[test]
fn draining_member_stays_draining_after_reconnect() {
    let (mut lifecycle, start) = active();
    lifecycle.current_if(FIRST).unwrap().start_draining();
    assert_eq!(lifecycle.wanted(start), Some(LifecycleAction::Wake));
    // The wake for its successor reaches it, and it closes its link before reconnecting.
    assert_eq!(lifecycle.unlinked(FIRST, start), None);
    assert_eq!(lifecycle.joined(OLD, FIRST, start), None);
    assert_eq!(lifecycle.state(), NodeState::Draining);

    assert_eq!(lifecycle.unlinked(FIRST, start), None, "backed off");
    let actions = lifecycle.tick(start + TIMING.lost_after, true);
    assert!(
        actions.contains(&LifecycleAction::Suspect(FIRST)),
        "{actions:?}"
    );
}

#[test]
fn member_is_lost_on_disconnect_after_goodbye() {
    let (mut lifecycle, start) = active();
    lifecycle.current_if(FIRST).unwrap().start_draining();
    assert!(!stays(&lifecycle, FIRST));
    assert_eq!(lifecycle.wanted(start), Some(LifecycleAction::Wake));
    assert_eq!(lifecycle.exited(FIRST), Some(LifecycleAction::Lost(FIRST)));
}

#[test]
fn successor_replaces_disconnected_draining_member() {
    let (mut lifecycle, start) = active();
    lifecycle.current_if(FIRST).unwrap().start_draining();
    assert_eq!(lifecycle.unlinked(FIRST, start), None);
    assert_eq!(lifecycle.tick(start, true), [LifecycleAction::Wake]);
    assert_eq!(
        lifecycle.joined(NEW, SECOND, start),
        Some(LifecycleAction::Lost(FIRST))
    );
    assert!(stays(&lifecycle, SECOND) && !stays(&lifecycle, FIRST));
}

#[test]
fn empty_draining_member_is_not_woken() {
    let (mut lifecycle, start) = active();
    lifecycle.current_if(FIRST).unwrap().start_draining();
    assert_eq!(lifecycle.unlinked(FIRST, start), None);
    assert_eq!(
        lifecycle.tick(start + TIMING.lost_after, false),
        [LifecycleAction::Suspect(FIRST)]
    );
}

#[test]
fn node_is_doubtful_until_pending_wake_is_answered() {
    let (mut lifecycle, start) = active();
    let late = start + TIMING.lost_after;
    assert!(lifecycle.tick(late, true).contains(&LifecycleAction::Wake));
    assert!(lifecycle.lose_if_unresponsive(FIRST, late));
    assert!(lifecycle.is_doubtful(late));
    lifecycle.joined(NEW, SECOND, late);
    assert!(!lifecycle.is_doubtful(late));
}

#[test]
fn draining_member_is_pinged_but_not_woken() {
    let (mut lifecycle, start) = active();
    lifecycle.current_if(FIRST).unwrap().start_draining();
    let sent = start + seconds(2);
    assert_eq!(
        lifecycle.relied_on(sent),
        Some(LifecycleAction::Preflight(FIRST, sent))
    );
    assert!(preflight_expires(&mut lifecycle, sent));
    assert_eq!(lifecycle.doubted(FIRST, sent), None);
}

#[test]
fn resting_member_is_resumed_once_on_use() {
    let (mut lifecycle, start) = active();
    assert_eq!(lifecycle.relied_on(start), None);
    lifecycle.session_ended(FIRST);
    assert!(lifecycle.current().is_some_and(|it| it.resting));
    assert_eq!(lifecycle.active(), Some(FIRST), "it still serves requests");
    assert_eq!(lifecycle.relied_on(start), Some(LifecycleAction::Resume));
    assert!(!lifecycle.current().is_some_and(|it| it.resting));
    assert_eq!(lifecycle.relied_on(start), None);
    lifecycle.renewed();
    assert_eq!(lifecycle.relied_on(start), None);
    lifecycle.session_ended(SECOND);
    assert!(
        !lifecycle.current().is_some_and(|it| it.resting),
        "another member's session ended"
    );
}

#[test]
fn session_end_during_renewal_is_ignored() {
    let (mut lifecycle, start) = active();
    lifecycle.session_ended(FIRST);
    lifecycle.relied_on(start);
    lifecycle.session_ended(FIRST);
    assert!(!lifecycle.current().is_some_and(|it| it.resting));
}

#[test]
fn failed_resume_is_retried_after_backoff() {
    let (mut lifecycle, start) = active();
    lifecycle.session_ended(FIRST);
    lifecycle.relied_on(start);
    lifecycle.renewal_failed(REFUSED, start);
    assert_eq!(lifecycle.backoff().failure(), Some(REFUSED));
    assert_eq!(lifecycle.active(), Some(FIRST));
    assert_eq!(lifecycle.relied_on(start), None, "backed off");
    assert_eq!(
        lifecycle.relied_on(start + seconds(1)),
        Some(LifecycleAction::Resume)
    );
    lifecycle.renewed();
    assert_eq!(lifecycle.backoff().failure(), None);
}

#[test]
fn resting_member_with_data_is_kept_awake() {
    let (mut lifecycle, start) = active();
    lifecycle.session_ended(FIRST);
    receive_from_first(&mut lifecycle, start + seconds(20));
    let actions = lifecycle.tick(start + seconds(20), true);
    assert!(actions.contains(&LifecycleAction::KeepAwake));
    assert!(!lifecycle.current().is_some_and(|it| it.resting));
}

#[test]
fn failed_keep_awake_is_repeated_after_its_backoff() {
    let (mut lifecycle, start) = active();
    let keeps_awake = |lifecycle: &mut Lifecycle, at| {
        receive_from_first(lifecycle, start + seconds(at));
        let actions = lifecycle.tick(start + seconds(at), true);
        actions.contains(&LifecycleAction::KeepAwake)
    };
    assert!(keeps_awake(&mut lifecycle, 20));
    lifecycle.renewal_failed(REFUSED, start + seconds(20));
    assert!(!keeps_awake(&mut lifecycle, 20), "backed off");
    assert!(keeps_awake(&mut lifecycle, 21));
    assert!(!keeps_awake(&mut lifecycle, 22), "pending");
    lifecycle.renewed();
    assert!(!keeps_awake(&mut lifecycle, 23));
    assert!(!lifecycle.is_doubtful(start + seconds(23)));
}

#[test]
fn held_wake_suspends_keep_awake() {
    let (mut lifecycle, start) = active();
    lifecycle.held_open();
    receive_from_first(&mut lifecycle, start + seconds(50));
    let keeps_awake = |lifecycle: &mut Lifecycle, at| lifecycle.tick(start + seconds(at), true);
    assert!(!keeps_awake(&mut lifecycle, 40).contains(&LifecycleAction::KeepAwake));
    lifecycle.hold_ended(start + seconds(45));
    assert!(lifecycle.current().is_some_and(|it| it.resting));
    receive_from_first(&mut lifecycle, start + seconds(64));
    assert!(!keeps_awake(&mut lifecycle, 64).contains(&LifecycleAction::KeepAwake));
    assert!(keeps_awake(&mut lifecycle, 65).contains(&LifecycleAction::KeepAwake));
}

#[test]
fn session_lasts_until_last_held_wake_ends() {
    let (mut lifecycle, start) = active();
    lifecycle.held_open();
    lifecycle.held_open();
    lifecycle.hold_ended(start);
    assert!(!lifecycle.current().is_some_and(|it| it.resting));
    lifecycle.hold_ended(start);
    assert!(lifecycle.current().is_some_and(|it| it.resting));
}

#[test]
fn only_one_renewal_is_pending_at_a_time() {
    let (mut lifecycle, start) = active();
    receive_from_first(&mut lifecycle, start + seconds(40));
    let first = lifecycle.tick(start + seconds(20), true);
    assert!(first.contains(&LifecycleAction::KeepAwake));
    let second = lifecycle.tick(start + seconds(40), true);
    assert!(!second.contains(&LifecycleAction::KeepAwake));
    lifecycle.session_ended(FIRST);
    assert_eq!(lifecycle.relied_on(start + seconds(40)), None);
}

#[test]
fn other_instance_gets_its_own_session() {
    let (mut lifecycle, start) = active();
    assert_eq!(
        lifecycle.renewal_failed(WakeFailure::OtherInstance, start),
        Some(LifecycleAction::Wake)
    );
    assert_eq!(
        lifecycle.renewal_failed(WakeFailure::OtherInstance, start),
        None
    );
    assert_eq!(
        lifecycle.backoff().failure(),
        Some(WakeFailure::OtherInstance)
    );
    assert_eq!(
        lifecycle.joined(NEW, SECOND, start),
        Some(LifecycleAction::Evacuate(FIRST))
    );
    assert_eq!(lifecycle.backoff().failure(), None);
}

#[test]
fn proxy_pause_does_not_count_against_members() {
    let (mut lifecycle, start) = active();
    let gap = seconds(60);
    lifecycle.discount_pause(gap);
    assert!(lifecycle.is_fresh(start + gap));
    let actions = lifecycle.tick(start + gap, true);
    assert!(
        !actions.contains(&LifecycleAction::Suspect(FIRST)),
        "{actions:?}"
    );
    let silent = lifecycle.tick(start + gap + TIMING.lost_after, true);
    assert!(
        silent.contains(&LifecycleAction::Suspect(FIRST)),
        "{silent:?}"
    );
}

#[test]
fn node_is_doubtful_until_a_wake_succeeds() {
    let now = Instant::now();
    let mut lifecycle = Lifecycle::new(TIMING, 1);
    assert!(!lifecycle.is_doubtful(now));
    lifecycle.wanted(now);
    lifecycle.wake_failed(REFUSED, now);
    let later = now + seconds(5);
    assert!(lifecycle.is_usable(later) && lifecycle.is_doubtful(later));
    lifecycle.wanted(later);
    lifecycle.joined(OLD, FIRST, later);
    assert!(!lifecycle.is_doubtful(later));
    assert!(lifecycle.is_doubtful(later + seconds(3)), "unresponsive");
}
