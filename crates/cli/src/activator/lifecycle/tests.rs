//! Tests of the lifecycle state machine with a manual clock.

use super::*;

const START: Duration = Duration::from_secs(10);
const IDLE: Duration = Duration::from_secs(60);
const TERM_DELAY: Duration = Duration::from_secs(30);
const GRACE: Duration = Duration::from_secs(20);
const STOP_GRACE: Duration = Duration::from_secs(1);
const MOMENT: Duration = Duration::from_millis(1);

/// A state machine and the current time.
struct Fixture {
    processes: NodeProcesses,
    now: Instant,
}

impl Fixture {
    fn new() -> Self {
        Self::with(|_| {})
    }

    fn with(change: impl FnOnce(&mut ProcessTimings)) -> Self {
        let mut timing = ProcessTimings {
            start: START,
            idle_window: IDLE,
            term_delay: TERM_DELAY,
            grace: GRACE,
            stop_grace: STOP_GRACE,
            ..ProcessTimings::default()
        };
        change(&mut timing);
        Self {
            processes: NodeProcesses::new(timing),
            now: Instant::now(),
        }
    }

    /// Returns a fixture whose first process has one request in flight.
    fn serving() -> Self {
        let mut fixture = Self::new();
        assert_eq!(
            fixture.on(ProcessEvent::Request),
            [ProcessAction::Launch(1)]
        );
        assert_eq!(
            fixture.on(ProcessEvent::Healthy(1)),
            [ProcessAction::Admit(1)]
        );
        fixture
    }

    /// Returns a fixture whose first process has been sent SIGTERM.
    fn leaving() -> Self {
        let mut fixture = Self::serving();
        fixture.on(ProcessEvent::Ended(1));
        assert_eq!(fixture.after(IDLE), []);
        assert_eq!(fixture.after(TERM_DELAY), [ProcessAction::Terminate(1)]);
        fixture
    }

    fn on(&mut self, event: ProcessEvent) -> Vec<ProcessAction> {
        self.processes.on(self.now, event)
    }

    fn exit(&mut self, serial: Serial) -> Vec<ProcessAction> {
        self.on(ProcessEvent::Exited(serial, "exit status: 3".into()))
    }

    fn after(&mut self, time: Duration) -> Vec<ProcessAction> {
        self.now += time;
        self.processes.tick(self.now)
    }

    fn serials(&self) -> Vec<Serial> {
        self.processes
            .processes()
            .iter()
            .map(|p| p.serial)
            .collect()
    }
}

#[test]
fn unused_node_has_no_process_or_timer() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.after(IDLE * 100), []);
    assert_eq!(fixture.processes.deadline(), None);
    assert_eq!(fixture.processes.started(), 0);
}

#[test]
fn pause_of_the_activator_is_no_idle_time() {
    let mut fixture = Fixture::serving();
    fixture.on(ProcessEvent::Ended(1));
    fixture.now += IDLE * 2;
    fixture.processes.resume(fixture.now);
    assert_eq!(fixture.after(IDLE / 2), []);
    assert_eq!(fixture.on(ProcessEvent::Request), [ProcessAction::Admit(1)]);
}

#[test]
fn concurrent_requests_start_one_process() {
    let mut fixture = Fixture::new();
    assert_eq!(
        fixture.on(ProcessEvent::Request),
        [ProcessAction::Launch(1)]
    );
    assert_eq!(fixture.on(ProcessEvent::Request), []);
    assert_eq!(
        fixture.on(ProcessEvent::Healthy(1)),
        [ProcessAction::Admit(1)]
    );
    let ProcessPhase::Serving { in_flight, .. } = fixture.processes.processes()[0].phase else {
        panic!("{:?}", fixture.processes);
    };
    assert_eq!(in_flight, 2);
}

#[test]
fn serving_process_admits_immediately() {
    let mut fixture = Fixture::serving();
    assert_eq!(fixture.on(ProcessEvent::Request), [ProcessAction::Admit(1)]);
    assert_eq!(fixture.processes.started(), 1);
}

#[test]
fn request_in_flight_prevents_idling() {
    let mut fixture = Fixture::serving();
    assert_eq!(fixture.processes.deadline(), None);
    assert_eq!(fixture.after(IDLE * 10), []);
    assert_eq!(fixture.on(ProcessEvent::Request), [ProcessAction::Admit(1)]);
    fixture.on(ProcessEvent::Ended(1));
    assert_eq!(
        fixture.processes.deadline(),
        None,
        "the other one is in flight"
    );
}

#[test]
fn idle_window_starts_after_last_request() {
    let mut fixture = Fixture::serving();
    fixture.after(IDLE);
    fixture.on(ProcessEvent::Ended(1));
    assert_eq!(fixture.processes.deadline(), Some(fixture.now + IDLE));
}

#[test]
fn request_restarts_idle_window() {
    let mut fixture = Fixture::serving();
    fixture.on(ProcessEvent::Ended(1));
    fixture.after(IDLE - MOMENT);
    assert_eq!(fixture.on(ProcessEvent::Request), [ProcessAction::Admit(1)]);
    fixture.on(ProcessEvent::Ended(1));
    assert_eq!(fixture.after(IDLE - MOMENT), []);
    assert_eq!(fixture.after(MOMENT), []);
    assert_eq!(fixture.after(TERM_DELAY), [ProcessAction::Terminate(1)]);
}

#[test]
fn process_idles_after_abandoned_requests() {
    let mut fixture = Fixture::new();
    fixture.on(ProcessEvent::Request);
    fixture.on(ProcessEvent::Healthy(1));
    fixture.on(ProcessEvent::Ended(1));
    fixture.after(IDLE);
    assert_eq!(fixture.after(TERM_DELAY), [ProcessAction::Terminate(1)]);
}

#[test]
fn idle_process_gets_sigterm_then_sigkill() {
    let mut fixture = Fixture::serving();
    fixture.on(ProcessEvent::Ended(1));
    assert_eq!(fixture.after(IDLE - MOMENT), []);
    assert_eq!(fixture.after(MOMENT), []);
    assert_eq!(fixture.after(TERM_DELAY - MOMENT), []);
    assert_eq!(fixture.after(MOMENT), [ProcessAction::Terminate(1)]);
    assert_eq!(fixture.after(GRACE - MOMENT), []);
    assert_eq!(fixture.after(MOMENT), [ProcessAction::Kill(1)]);
    assert_eq!(fixture.processes.deadline(), None);
    assert_eq!(fixture.serials(), [1], "it is listed until it exits");
    assert_eq!(fixture.exit(1), []);
    assert!(fixture.serials().is_empty());
}

#[test]
fn zero_term_delay_sends_sigterm_immediately() {
    let mut fixture = Fixture::with(|timing| timing.term_delay = Duration::ZERO);
    fixture.on(ProcessEvent::Request);
    fixture.on(ProcessEvent::Healthy(1));
    fixture.on(ProcessEvent::Ended(1));
    assert_eq!(fixture.after(IDLE), [ProcessAction::Terminate(1)]);
}

#[test]
fn process_that_exits_in_time_is_not_killed() {
    let mut fixture = Fixture::leaving();
    assert_eq!(fixture.exit(1), []);
    assert_eq!(fixture.processes.deadline(), None);
    assert_eq!(fixture.after(GRACE), []);
}

#[test]
fn request_during_term_delay_starts_new_process() {
    let mut fixture = Fixture::serving();
    fixture.on(ProcessEvent::Ended(1));
    assert_eq!(fixture.after(IDLE), []);
    assert_eq!(
        fixture.on(ProcessEvent::Request),
        [ProcessAction::Launch(2)]
    );
    assert_eq!(fixture.serials(), [1, 2]);
    assert_eq!(
        fixture.on(ProcessEvent::Healthy(2)),
        [ProcessAction::Admit(2)]
    );
    assert_eq!(fixture.after(TERM_DELAY), [ProcessAction::Terminate(1)]);
}

#[test]
fn request_during_grace_starts_new_process() {
    let mut fixture = Fixture::leaving();
    assert_eq!(
        fixture.on(ProcessEvent::Request),
        [ProcessAction::Launch(2)]
    );
    assert_eq!(
        fixture.on(ProcessEvent::Healthy(2)),
        [ProcessAction::Admit(2)]
    );
    assert_eq!(fixture.on(ProcessEvent::Request), [ProcessAction::Admit(2)]);
    assert_eq!(fixture.after(GRACE), [ProcessAction::Kill(1)]);
    assert_eq!(fixture.exit(1), []);
    assert_eq!(fixture.serials(), [2]);
    assert_eq!(fixture.on(ProcessEvent::Request), [ProcessAction::Admit(2)]);
}

#[test]
fn new_process_can_idle_while_old_one_leaves() {
    let mut fixture = Fixture::with(|timing| timing.grace = IDLE * 10);
    for serial in 1..=3 {
        assert_eq!(
            fixture.on(ProcessEvent::Request),
            [ProcessAction::Launch(serial)]
        );
        fixture.on(ProcessEvent::Healthy(serial));
        fixture.on(ProcessEvent::Ended(serial));
        fixture.after(IDLE);
        assert_eq!(
            fixture.after(TERM_DELAY),
            [ProcessAction::Terminate(serial)]
        );
    }
    assert_eq!(fixture.serials(), [1, 2, 3]);
}

#[test]
fn crashed_process_is_replaced_on_next_request() {
    let mut fixture = Fixture::serving();
    assert_eq!(fixture.exit(1), []);
    assert!(fixture.serials().is_empty());
    fixture.on(ProcessEvent::Ended(1));
    assert_eq!(
        fixture.on(ProcessEvent::Request),
        [ProcessAction::Launch(2)]
    );
}

#[test]
fn failed_start_refuses_waiters_and_allows_retry() {
    let mut fixture = Fixture::new();
    fixture.on(ProcessEvent::Request);
    fixture.on(ProcessEvent::Request);
    assert_eq!(
        fixture.exit(1),
        [ProcessAction::Refuse(Refusal::Failed(
            "exit status: 3".into()
        ))]
    );
    assert_eq!(
        fixture.on(ProcessEvent::Request),
        [ProcessAction::Launch(2)]
    );
}

#[test]
fn start_timeout_kills_and_refuses_waiters() {
    let mut fixture = Fixture::new();
    fixture.on(ProcessEvent::Request);
    assert_eq!(fixture.after(START - MOMENT), []);
    assert_eq!(
        fixture.after(MOMENT),
        [
            ProcessAction::Kill(1),
            ProcessAction::Refuse(Refusal::StartTimeout(START))
        ]
    );
    assert_eq!(fixture.on(ProcessEvent::Healthy(1)), [], "too late");
    assert_eq!(
        fixture.on(ProcessEvent::Request),
        [ProcessAction::Launch(2)]
    );
    assert_eq!(fixture.exit(1), [], "the new waiter is not refused");
    assert_eq!(
        fixture.on(ProcessEvent::Healthy(2)),
        [ProcessAction::Admit(2)]
    );
}

#[test]
fn stop_terminates_then_kills_all_processes() {
    let mut fixture = Fixture::leaving();
    fixture.on(ProcessEvent::Request);
    assert_eq!(
        fixture.on(ProcessEvent::Stop),
        [
            ProcessAction::Refuse(Refusal::Stopping),
            ProcessAction::Terminate(2)
        ]
    );
    assert!(!fixture.processes.is_stopped());
    assert_eq!(
        fixture.after(STOP_GRACE),
        [ProcessAction::Kill(1), ProcessAction::Kill(2)]
    );
    fixture.exit(1);
    fixture.exit(2);
    assert!(fixture.processes.is_stopped());
}

#[test]
fn stop_never_extends_grace_period() {
    let mut fixture = Fixture::leaving();
    fixture.after(GRACE - MOMENT);
    fixture.on(ProcessEvent::Stop);
    assert_eq!(fixture.after(MOMENT), [ProcessAction::Kill(1)]);
}

#[test]
fn request_after_stop_is_refused() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.on(ProcessEvent::Stop), []);
    assert!(fixture.processes.is_stopped());
    assert_eq!(
        fixture.on(ProcessEvent::Request),
        [ProcessAction::Refuse(Refusal::Stopping)]
    );
}

#[test]
fn events_for_exited_process_are_ignored() {
    let mut fixture = Fixture::serving();
    fixture.exit(1);
    assert_eq!(fixture.exit(1), []);
    assert_eq!(fixture.on(ProcessEvent::Healthy(1)), []);
    assert_eq!(fixture.on(ProcessEvent::Ended(1)), []);
    assert!(fixture.serials().is_empty());
}

#[test]
fn replace_starts_successor_before_sigterm() {
    let mut fixture = Fixture::serving();
    assert_eq!(
        fixture.on(ProcessEvent::Replace),
        [ProcessAction::Launch(2)]
    );
    assert_eq!(
        fixture.on(ProcessEvent::Request),
        [],
        "it waits for the new one"
    );
    assert_eq!(
        fixture.on(ProcessEvent::Healthy(2)),
        [ProcessAction::Admit(2)]
    );
    assert_eq!(fixture.after(TERM_DELAY - MOMENT), []);
    assert_eq!(
        fixture.after(MOMENT),
        [ProcessAction::Terminate(1)],
        "although its request is in flight"
    );
    assert_eq!(fixture.serials(), [1, 2]);
    assert_eq!(fixture.after(GRACE), [ProcessAction::Kill(1)]);
}

#[test]
fn unused_successor_becomes_idle() {
    let mut fixture = Fixture::serving();
    fixture.on(ProcessEvent::Replace);
    fixture.on(ProcessEvent::Healthy(2));
    assert_eq!(fixture.after(TERM_DELAY), [ProcessAction::Terminate(1)]);
    fixture.exit(1);
    assert_eq!(fixture.after(IDLE - TERM_DELAY), []);
    assert_eq!(fixture.after(TERM_DELAY), [ProcessAction::Terminate(2)]);
}

#[test]
fn external_sigterm_leads_to_replacement() {
    let mut fixture = Fixture::serving();
    assert_eq!(fixture.on(ProcessEvent::Terminating(1)), []);
    assert_eq!(
        fixture.on(ProcessEvent::Request),
        [ProcessAction::Launch(2)]
    );
    assert_eq!(
        fixture.on(ProcessEvent::Healthy(2)),
        [ProcessAction::Admit(2)]
    );
    assert_eq!(fixture.serials(), [1, 2]);
    fixture.on(ProcessEvent::Ended(1));
    assert_eq!(fixture.on(ProcessEvent::Request), [ProcessAction::Admit(2)]);
}

#[test]
fn external_sigterm_gets_normal_grace_period() {
    let mut fixture = Fixture::serving();
    fixture.on(ProcessEvent::Terminating(1));
    fixture.after(MOMENT);
    fixture.on(ProcessEvent::Terminating(1));
    assert_eq!(fixture.after(GRACE - 2 * MOMENT), []);
    assert_eq!(fixture.after(MOMENT), [ProcessAction::Kill(1)]);
}

#[test]
fn replace_ignores_sleeping_or_starting_node() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.on(ProcessEvent::Replace), []);
    fixture.on(ProcessEvent::Request);
    assert_eq!(fixture.on(ProcessEvent::Replace), []);
    assert_eq!(fixture.serials(), [1]);
}

#[test]
fn slow_start_delays_admission() {
    let mut fixture = Fixture::new();
    fixture.on(ProcessEvent::Starts(Start::SlowMs(700)));
    fixture.on(ProcessEvent::Request);
    fixture.after(MOMENT);
    assert_eq!(fixture.on(ProcessEvent::Healthy(1)), []);
    assert_eq!(fixture.after(Duration::from_millis(698)), []);
    assert_eq!(fixture.after(MOMENT), [ProcessAction::Admit(1)]);
}

#[test]
fn slow_start_past_timeout_is_killed() {
    let mut fixture = Fixture::new();
    fixture.on(ProcessEvent::Starts(Start::SlowMs(3_600_000)));
    fixture.on(ProcessEvent::Request);
    fixture.on(ProcessEvent::Healthy(1));
    assert_eq!(
        fixture.after(START),
        [
            ProcessAction::Kill(1),
            ProcessAction::Refuse(Refusal::StartTimeout(START))
        ]
    );
}

#[test]
fn failing_start_fault_kills_process() {
    let mut fixture = Fixture::new();
    fixture.on(ProcessEvent::Starts(Start::Fails));
    assert_eq!(
        fixture.on(ProcessEvent::Request),
        [ProcessAction::Launch(1), ProcessAction::Kill(1)]
    );
    assert_eq!(fixture.on(ProcessEvent::Healthy(1)), []);
    assert!(matches!(
        fixture.exit(1)[..],
        [ProcessAction::Refuse(Refusal::Failed(_))]
    ));
    fixture.on(ProcessEvent::Starts(Start::Well));
    assert_eq!(
        fixture.on(ProcessEvent::Request),
        [ProcessAction::Launch(2)]
    );
}

#[test]
fn hanging_start_fault_times_out() {
    let mut fixture = Fixture::new();
    fixture.on(ProcessEvent::Starts(Start::Hangs));
    fixture.on(ProcessEvent::Request);
    assert_eq!(fixture.on(ProcessEvent::Healthy(1)), []);
    assert_eq!(
        fixture.after(START),
        [
            ProcessAction::Kill(1),
            ProcessAction::Refuse(Refusal::StartTimeout(START))
        ]
    );
}

#[test]
fn start_fault_does_not_affect_running_process() {
    let mut fixture = Fixture::serving();
    assert_eq!(fixture.on(ProcessEvent::Starts(Start::Fails)), []);
    assert_eq!(fixture.on(ProcessEvent::Request), [ProcessAction::Admit(1)]);
}
