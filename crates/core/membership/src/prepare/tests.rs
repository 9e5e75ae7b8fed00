use infinicache_wire::{ViewId, view::GrantedLease};

use super::*;

const TIMEOUTS: PrepareTimeouts = PrepareTimeouts {
    lease: Some(LEASE),
    straggler_grace: STRAGGLING,
    deadline: Duration::from_secs(20),
    longest_deadline: Duration::from_secs(20),
    dead_after: DEAD_AFTER,
    leader_lease: Duration::from_secs(5),
};
const LEASE: Duration = Duration::from_secs(5);
const PARITY: usize = 2;
const DEAD_AFTER: Duration = Duration::from_secs(600);
const STRAGGLING: Duration = Duration::from_secs(1);

fn entry(instance: u64) -> ViewMember {
    ViewMember {
        learner: false,
        host: None,
        node: format!("node-{}", instance % 100),
        instance: InstanceId(instance),
    }
}

fn view(number: u64, members: impl IntoIterator<Item = u64>) -> MembershipView {
    MembershipView {
        id: ViewId { epoch: 1, number },
        parity: PARITY,
        members: members.into_iter().map(entry).collect(),
        old_members: Vec::new(),
    }
}

/// Records an instance's promise: its view, and the remainder of a lease that it granted.
fn reply(
    prepare: &mut Prepare,
    instance: u64,
    view: Option<&MembershipView>,
    left_ms: Option<u64>,
    now: Instant,
) {
    let lease = left_ms.map(|left_ms| GrantedLease { epoch: 1, left_ms });
    let promise = PromiseInfo {
        view: view.cloned(),
        told_ms: 0,
        leases: lease.into_iter().collect(),
    };
    let ViewMember { node, instance, .. } = entry(instance);
    prepare.record_promise(&node, &pod(instance.0), instance, promise, now);
}

fn pod(instance: u64) -> String {
    format!("pod-{instance}")
}

/// Returns a complete pod list for `names` nodes, with one pod per `running` instance.
fn pod_list(names: u64, running: impl IntoIterator<Item = u64>) -> Pods {
    let mut pods: Pods = (0..names)
        .map(|name| (entry(name).node, BTreeSet::new()))
        .collect();
    for instance in running {
        pods.entry(entry(instance).node)
            .or_default()
            .insert(pod(instance));
    }
    pods
}

/// Returns a prepare phase for 14 nodes in which the `heard` instances have reported `view`.
fn prepare(view: &MembershipView, heard: impl IntoIterator<Item = u64>) -> (Prepare, Instant) {
    let start = Instant::now();
    let mut prepare = Prepare::new(14, PARITY, TIMEOUTS, start);
    for instance in heard {
        reply(&mut prepare, instance, Some(view), None, start);
    }
    (prepare, start)
}

#[test]
fn ready_immediately_when_all_members_reply() {
    let (prepare, now) = prepare(&view(1, 0..14), 0..14);
    assert_eq!(prepare.status(now), PrepareStatus::Ready);
    assert_eq!(prepare.view(), Some(view(1, 0..14)));
}

#[test]
fn latest_view_from_any_instance_wins() {
    let (mut prepare, now) = prepare(&view(1, 0..14), 0..13);
    let latest = view(2, 1..14);
    reply(&mut prepare, 13, Some(&latest), None, now);
    assert_eq!(prepare.status(now), PrepareStatus::Ready);
    assert_eq!(prepare.view(), Some(latest));
}

#[test]
fn view_that_the_witness_confirmed_replaces_older_ones_without_a_quorum() {
    let stale = view(1, 0..2);
    let confirmed = MembershipView {
        old_members: stale.members.clone(),
        ..view(2, [1])
    };
    let start = Instant::now();
    let mut prepare = Prepare::new(2, PARITY, TIMEOUTS, start);
    reply(&mut prepare, 0, Some(&stale), None, start);
    assert_eq!(prepare.view(), Some(stale));
    prepare.set_min_view(confirmed.id);
    assert_eq!(prepare.view(), None);
    assert!(matches!(prepare.status(start), PrepareStatus::Wait(_)));
    reply(&mut prepare, 1, Some(&confirmed), None, start);
    assert_eq!(prepare.view(), Some(confirmed));
    assert_eq!(prepare.status(start), PrepareStatus::Ready);
}

#[test]
fn view_without_members_does_not_end_the_search_for_later_ones() {
    let proposal = MembershipView {
        old_members: vec![entry(13)],
        ..view(2, [])
    };
    let (proposed, now) = prepare(&proposal, [13]);
    assert!(matches!(proposed.status(now), PrepareStatus::Wait(_)));

    let (mut prepare, now) = prepare(&view(2, []), [13]);
    assert!(matches!(prepare.status(now), PrepareStatus::Wait(_)));
    reply(&mut prepare, 12, Some(&view(1, [12])), None, now);
    assert_eq!(prepare.view(), None, "it has replaced the older views");
    let later = view(3, 0..3);
    for instance in 0..3 {
        reply(&mut prepare, instance, Some(&later), None, now);
    }
    assert_eq!(prepare.view(), Some(later));
    assert_eq!(prepare.status(now), PrepareStatus::Ready);
}

#[test]
fn provably_uncommitted_proposal_is_ignored() {
    let old_members = view(1, 0..4);
    let proposal = MembershipView {
        old_members: old_members.members.clone(),
        ..view(2, 1..4)
    };
    let (mut prepare, now) = prepare(&old_members, 0..1);
    reply(&mut prepare, 1, Some(&proposal), None, now);
    let members = |prepare: &Prepare| prepare.view().unwrap().members;
    assert_eq!(
        members(&prepare),
        proposal.members,
        "three of four may know of it"
    );
    reply(&mut prepare, 2, Some(&old_members), None, now);
    assert_eq!(members(&prepare), old_members.members);
    let settled = view(2, 1..4);
    reply(&mut prepare, 3, Some(&settled), None, now);
    assert_eq!(members(&prepare), settled.members, "it was committed");
}

#[test]
fn missing_members_are_awaited_until_deadline() {
    let (prepare, now) = prepare(&view(1, 0..14), 0..12);
    assert!(matches!(prepare.status(now), PrepareStatus::Wait(_)));
    assert_eq!(
        prepare.status(now + TIMEOUTS.deadline),
        PrepareStatus::Ready
    );
}

#[test]
fn only_members_of_one_named_host_may_exceed_the_parity() {
    let is_ready = |view: &MembershipView, heard| {
        let (prepare, now) = prepare(view, 0..heard);
        prepare.status(now + TIMEOUTS.deadline) == PrepareStatus::Ready
    };
    let mut view = view(1, 0..12);
    assert!(!is_ready(&view, 8));
    for member in &mut view.members {
        member.host = Some(format!("host-{}", member.instance.0 / 4));
    }
    assert!(is_ready(&view, 8));
    assert!(!is_ready(&view, 7));
}

#[test]
fn replaced_member_is_awaited_briefly() {
    let (mut prepare, now) = prepare(&view(1, 0..14), 0..13);
    reply(&mut prepare, 113, None, None, now);
    assert_eq!(prepare.status(now), PrepareStatus::Wait(now + STRAGGLING));
    assert_eq!(prepare.status(now + STRAGGLING), PrepareStatus::Ready);
}

#[test]
fn too_few_replies_end_in_no_quorum() {
    let (prepare, now) = prepare(&view(1, 0..14), 0..6);
    for at in [now, now + TIMEOUTS.deadline, now + DEAD_AFTER / 2] {
        let status = prepare.status(at);
        assert!(
            matches!(status, PrepareStatus::Wait(until) if until > at),
            "the next check should be in the future: {status:?}"
        );
    }
    assert_eq!(prepare.status(now + DEAD_AFTER), PrepareStatus::NoQuorum);
}

#[test]
fn members_beyond_parity_are_awaited_until_dead() {
    let (mut prepare, now) = prepare(&view(1, 0..14), 0..11);
    let late = now + TIMEOUTS.deadline;
    assert!(matches!(prepare.status(late), PrepareStatus::Wait(_)));
    assert_eq!(prepare.status(now + DEAD_AFTER), PrepareStatus::Ready);
    reply(&mut prepare, 111, None, None, now);
    assert_eq!(
        prepare.status(late),
        PrepareStatus::Ready,
        "two are missing"
    );
}

#[test]
fn persistent_other_leader_aborts_prepare() {
    let (mut prepare, now) = prepare(&view(1, 0..14), 0..6);
    let at = |seconds| now + Duration::from_secs(seconds);
    prepare.other_leader(at(1));
    assert!(matches!(prepare.status(at(1)), PrepareStatus::Wait(_)));
    prepare.other_leader(at(5));
    assert!(matches!(prepare.status(at(5)), PrepareStatus::Wait(_)));
    prepare.other_leader(at(6));
    assert_eq!(prepare.status(at(6)), PrepareStatus::OtherLeader);
}

#[test]
fn old_report_of_other_leader_expires() {
    let (mut prepare, now) = prepare(&view(1, 0..14), []);
    let at = |seconds| now + Duration::from_secs(seconds);
    prepare.other_leader(at(1));
    prepare.other_leader(at(60));
    assert!(matches!(prepare.status(at(60)), PrepareStatus::Wait(_)));
}

#[test]
fn pool_with_other_leader_is_not_empty() {
    let start = Instant::now();
    let mut prepare = Prepare::new(2, PARITY, TIMEOUTS, start);
    let late = start + TIMEOUTS.deadline;
    reply(&mut prepare, 0, None, None, start);
    prepare.other_leader(late);
    assert!(matches!(prepare.status(late), PrepareStatus::Wait(_)));
}

#[test]
fn pool_with_incompatible_nodes_is_not_empty() {
    let start = Instant::now();
    let mut prepare = Prepare::new(2, PARITY, TIMEOUTS, start);
    reply(&mut prepare, 0, None, None, start);
    prepare.incompatible("node-1");
    let end = start + TIMEOUTS.deadline;
    assert_eq!(prepare.status(start), PrepareStatus::Wait(end));
    assert_eq!(prepare.status(end), PrepareStatus::Incompatible);
}

#[test]
fn incompatible_members_are_tolerated_up_to_parity() {
    let (mut prepare, now) = prepare(&view(1, 0..14), 0..11);
    let late = now + DEAD_AFTER;
    prepare.incompatible("node-12");
    prepare.incompatible("node-13");
    assert_eq!(prepare.status(late), PrepareStatus::Ready);
    prepare.incompatible("node-11");
    assert_eq!(prepare.status(late), PrepareStatus::Incompatible);
}

#[test]
fn one_of_three_suffices_if_others_were_replaced() {
    let (mut prepare, now) = prepare(&view(1, 0..3), 0..1);
    assert_eq!(prepare.status(now + DEAD_AFTER), PrepareStatus::NoQuorum);
    reply(&mut prepare, 101, None, None, now);
    reply(&mut prepare, 102, None, None, now);
    assert_eq!(prepare.status(now + STRAGGLING), PrepareStatus::Ready);
}

#[test]
fn waits_for_granted_leases_to_expire() {
    let (_, start) = prepare(&view(1, 0..3), []);
    let mut prepare = Prepare::new(14, PARITY, TIMEOUTS, start);
    let view = view(1, 0..3);
    // The previous leader was configured with longer leases.
    for (instance, left_ms) in [(0, Some(1000)), (1, Some(9000)), (2, None)] {
        reply(&mut prepare, instance, Some(&view), left_ms, start);
    }
    let end = start + Duration::from_secs(9);
    assert_eq!(prepare.status(start), PrepareStatus::Leased(end));
    assert_eq!(prepare.status(end), PrepareStatus::Ready);
}

#[test]
fn leases_of_exited_leader_are_ignored() {
    let timeouts = PrepareTimeouts {
        lease: None,
        ..TIMEOUTS
    };
    let start = Instant::now();
    let mut prepare = Prepare::new(14, PARITY, timeouts, start);
    reply(&mut prepare, 0, Some(&view(1, 0..1)), Some(4000), start);
    assert_eq!(prepare.status(start), PrepareStatus::Ready);
}

#[test]
fn reconnect_does_not_extend_lease() {
    let start = Instant::now();
    let mut prepare = Prepare::new(14, PARITY, TIMEOUTS, start);
    let view = view(1, 0..1);
    reply(&mut prepare, 0, Some(&view), Some(5000), start);
    let later = start + Duration::from_secs(3);
    reply(&mut prepare, 0, Some(&view), Some(5000), later);
    assert_eq!(prepare.status(start + LEASE), PrepareStatus::Ready);
}

#[test]
fn proposal_requires_fencing_old_members() {
    let proposal = MembershipView {
        old_members: (0..3).map(entry).collect(),
        ..view(2, 3..14)
    };
    let (mut prepare, now) = prepare(&proposal, 3..14);
    let late = now + DEAD_AFTER;
    assert_eq!(prepare.status(late), PrepareStatus::NoQuorum);
    reply(&mut prepare, 0, Some(&proposal), None, now);
    assert_eq!(prepare.status(late), PrepareStatus::NoQuorum);
    reply(&mut prepare, 1, Some(&proposal), None, now);
    assert_eq!(prepare.status(now), PrepareStatus::Ready);
}

#[test]
fn pool_that_never_had_members_is_empty() {
    let start = Instant::now();
    let mut prepare = Prepare::new(2, PARITY, TIMEOUTS, start);
    reply(&mut prepare, 0, None, None, start);
    assert_eq!(
        prepare.status(start),
        PrepareStatus::Wait(start + TIMEOUTS.deadline)
    );
    reply(&mut prepare, 1, None, None, start);
    let lease_ends = start + LEASE;
    assert_eq!(prepare.status(start), PrepareStatus::Wait(lease_ends));
    assert_eq!(prepare.status(lease_ends), PrepareStatus::Empty);
}

#[test]
fn instances_without_view_may_have_predecessors() {
    let start = Instant::now();
    let mut prepare = Prepare::new(2, PARITY, TIMEOUTS, start);
    let late = start + LEASE;
    reply(&mut prepare, 0, None, None, start);
    reply(&mut prepare, 1, None, None, late);
    assert_eq!(prepare.status(late), PrepareStatus::Wait(late + STRAGGLING));
    let view = view(1, 100..102);
    let mut straggled = Prepare::new(2, PARITY, TIMEOUTS, start);
    for (instance, stored) in [(0, None), (1, None), (100, Some(&view)), (101, Some(&view))] {
        reply(&mut straggled, instance, stored, None, start);
    }
    assert_eq!(straggled.status(late), PrepareStatus::Ready);
    assert_eq!(prepare.status(late + STRAGGLING), PrepareStatus::Empty);
}

#[test]
fn nodes_of_new_pool_may_start_late() {
    let start = Instant::now();
    let mut prepare = Prepare::new(5, PARITY, TIMEOUTS, start);
    let late = start + 3 * TIMEOUTS.deadline;
    reply(&mut prepare, 0, None, None, late);
    let end = late + DEAD_AFTER;
    assert_eq!(prepare.status(late), PrepareStatus::Wait(end));
    (1..5).for_each(|instance| reply(&mut prepare, instance, None, None, late));
    assert_eq!(prepare.status(late + STRAGGLING), PrepareStatus::Empty);
}

#[test]
fn empty_pool_tolerates_missing_nodes_up_to_parity() {
    let start = Instant::now();
    let mut prepare = Prepare::new(5, PARITY, TIMEOUTS, start);
    let late = start + DEAD_AFTER;
    assert!(matches!(prepare.status(late), PrepareStatus::Wait(_)));
    for (instance, status) in [
        (0, PrepareStatus::NoQuorum),
        (1, PrepareStatus::NoQuorum),
        (2, PrepareStatus::Empty),
    ] {
        reply(&mut prepare, instance, None, None, start);
        assert_eq!(prepare.status(late), status, "{instance}");
    }
}

#[test]
fn silent_nodes_are_awaited_if_only_new_ones_reply() {
    let start = Instant::now();
    let mut prepare = Prepare::new(5, PARITY, TIMEOUTS, start);
    reply(&mut prepare, 0, None, None, start);
    let late = start + TIMEOUTS.longest_deadline;
    let end = start + DEAD_AFTER;
    assert_eq!(prepare.status(late), PrepareStatus::Wait(end));
    let members = view(1, 101..105);
    (101..105).for_each(|instance| reply(&mut prepare, instance, Some(&members), None, late));
    assert_eq!(prepare.status(late), PrepareStatus::Ready);
}

#[test]
fn learners_are_awaited_after_an_outage_of_all_nodes() {
    let mut members = view(1, 0..14);
    for member in &mut members.members[6..] {
        member.learner = true;
    }
    let (mut prepare, start) = prepare(&members, []);
    let late = start + 3 * TIMEOUTS.longest_deadline;
    (0..6).for_each(|instance| reply(&mut prepare, instance, Some(&members), None, late));
    assert!(matches!(prepare.status(late), PrepareStatus::Wait(_)));
    let end = late + TIMEOUTS.longest_deadline;
    assert_eq!(prepare.status(end), PrepareStatus::Ready);
}

#[test]
fn pool_without_pods_is_empty_after_lease() {
    let start = Instant::now();
    let mut prepare = Prepare::new(14, PARITY, TIMEOUTS, start);
    prepare.set_expected(14, pod_list(14, []));
    let lease_ends = start + LEASE;
    assert_eq!(prepare.status(start), PrepareStatus::Wait(lease_ends));
    assert_eq!(prepare.status(lease_ends), PrepareStatus::Empty);
    assert!(prepare.is_absent("node-3") && !prepare.is_absent("another"));
}

#[test]
fn no_grace_period_once_all_pods_replied() {
    let start = Instant::now();
    let late = start + LEASE;
    let mut prepare = Prepare::new(3, PARITY, TIMEOUTS, start);
    // One is asleep, and one is about to be replaced.
    prepare.set_expected(3, pod_list(3, [0, 1, 101]));
    reply(&mut prepare, 0, None, None, late);
    reply(&mut prepare, 101, None, None, late);
    assert_eq!(prepare.status(late), PrepareStatus::Wait(late + STRAGGLING));
    reply(&mut prepare, 1, None, None, late);
    assert_eq!(prepare.progress(), (2, 2));
    assert_eq!(prepare.status(late), PrepareStatus::Empty);
}

#[test]
fn member_without_pod_is_not_awaited() {
    let (mut prepare, now) = prepare(&view(1, 0..14), 0..12);
    prepare.set_expected(14, pod_list(14, 0..13));
    assert!(matches!(prepare.status(now), PrepareStatus::Wait(_)));
    prepare.set_expected(14, pod_list(14, 0..12));
    assert_eq!(prepare.status(now), PrepareStatus::Ready);
}

#[test]
fn member_whose_pod_was_replaced_is_not_awaited() {
    let (mut prepare, now) = prepare(&view(1, 0..14), 0..13);
    prepare.set_expected(14, pod_list(14, (0..14).chain([113])));
    reply(&mut prepare, 113, None, None, now);
    assert_eq!(prepare.status(now), PrepareStatus::Wait(now + STRAGGLING));
    prepare.set_expected(14, pod_list(14, (0..13).chain([113])));
    assert_eq!(prepare.status(now), PrepareStatus::Ready);
}

#[test]
fn missing_pods_do_not_waive_read_quorum() {
    // The exited members may have committed a view that excludes these.
    let (mut prepare, now) = prepare(&view(1, 0..14), 0..6);
    prepare.set_expected(14, pod_list(14, 0..6));
    assert!(matches!(prepare.status(now), PrepareStatus::Wait(_)));
    let end = now + TIMEOUTS.deadline;
    assert_eq!(prepare.status(end), PrepareStatus::NoQuorum);
}

#[test]
fn nodes_with_unknown_pods_are_awaited() {
    let start = Instant::now();
    let mut prepare = Prepare::new(2, PARITY, TIMEOUTS, start);
    prepare.set_expected(2, pod_list(1, []));
    let late = start + LEASE;
    assert_eq!(prepare.progress(), (0, 1));
    assert!(matches!(prepare.status(late), PrepareStatus::Wait(at) if at > late));
    reply(&mut prepare, 1, None, None, late);
    assert_eq!(prepare.status(late), PrepareStatus::Wait(late + STRAGGLING));
    assert_eq!(prepare.status(late + STRAGGLING), PrepareStatus::Empty);
}

#[test]
fn restart_discards_promises() {
    let (mut prepare, now) = prepare(&view(1, 0..3), 0..3);
    assert_eq!(prepare.status(now), PrepareStatus::Ready);
    prepare.restart(now);
    assert_eq!(prepare.view(), None);
}

#[test]
fn awaited_lists_nodes_with_unanswered_pods() {
    for heard in [None, Some(view(1, 0..3))] {
        let (mut prepare, now) = prepare(&view(1, 0..3), []);
        reply(&mut prepare, 0, heard.as_ref(), None, now);
        prepare.set_expected(3, pod_list(3, 0..2));
        assert_eq!(prepare.awaited(now), ["node-1"]);
    }
}
