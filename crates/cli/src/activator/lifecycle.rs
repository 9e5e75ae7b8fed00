//! The state machine that decides when the processes of one node start and stop.
//!
//! ```text
//!          request             healthy                idle                 drained
//! (asleep) -------> Starting ----------> Serving ----------> Drained -----------> Leaving
//!                      |                                                             |
//!                      | timed out                                         grace over |
//!                      +------------------------> Killed <---------------------------+
//! ```
//!
//! A process that got SIGTERM from elsewhere moves directly from Serving to Leaving.
//!
//! A process is removed as soon as it exits, whatever its state. At most one process is Starting
//! or Serving: the *current* one, which receives the requests. Any number of others may be
//! shutting down at the same time.
//!
//! The state machine is pure: it takes events and the time, and returns actions.

use std::time::{Duration, Instant};

use super::faults::Start;

/// The sequence number of a process within its node, starting at 1.
pub type Serial = u64;

/// The timeouts and delays in the lifecycle of a node process.
#[derive(Clone, Copy, Debug)]
pub struct ProcessTimings {
    /// The maximum time from the start of a process until it is healthy.
    pub start: Duration,
    /// The time without a request in flight after which a process is drained.
    pub idle_window: Duration,
    /// The delay between draining a process and its SIGTERM. Knative takes 30 s.
    pub term_delay: Duration,
    /// The time between SIGTERM and SIGKILL.
    pub grace: Duration,
    /// The time between SIGTERM and SIGKILL when the activator shuts down.
    pub stop_grace: Duration,
    /// The maximum time from forwarding a request until the response headers arrive.
    pub answer: Duration,
}

impl Default for ProcessTimings {
    fn default() -> Self {
        Self {
            start: Duration::from_secs(10),
            idle_window: Duration::from_secs(60),
            term_delay: Duration::ZERO,
            grace: Duration::from_secs(30),
            stop_grace: Duration::from_secs(1),
            answer: Duration::from_secs(300),
        }
    }
}

/// An input to the state machine.
#[derive(Clone, Debug)]
pub enum ProcessEvent {
    /// A request has arrived and needs a process.
    Request,
    /// An admitted request has finished.
    Ended(Serial),
    /// A process passed its health check.
    Healthy(Serial),
    /// A process exited or could not be started, for this reason.
    Exited(Serial, String),
    /// A process reports that it is terminating, although the activator did not signal it.
    Terminating(Serial),
    /// The current process should be replaced with a new one.
    Replace,
    /// Sets the start fault for future processes.
    Starts(Start),
    /// The activator is shutting down.
    Stop,
}

/// An output of the state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProcessAction {
    /// Start a process.
    Launch(Serial),
    /// Forward all waiting requests to this process.
    Admit(Serial),
    /// Fail all waiting requests with this error.
    Refuse(Refusal),
    /// Send SIGTERM.
    Terminate(Serial),
    /// Send SIGKILL.
    Kill(Serial),
}

/// The reason why a request cannot be given a process.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The process exited before it became healthy.
    #[error("the node process did not start: {0}")]
    Failed(String),
    /// The process was not healthy in time, and has been killed.
    #[error("the node process was not healthy within {0:?}")]
    StartTimeout(Duration),
    /// Too many requests are in flight.
    #[error("too many requests in flight (limit {0})")]
    Busy(usize),
    /// The activator is stopping.
    #[error("shutting down")]
    Stopping,
}

/// The lifecycle state of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessPhase {
    /// Started, not healthy yet.
    Starting {
        /// The startup deadline.
        until: Instant,
        /// The start fault that applies to this process.
        start: Start,
        /// The time from which it counts as healthy, once its health check has passed.
        healthy_at: Option<Instant>,
    },
    /// Receiving requests.
    Serving {
        /// The number of requests in flight.
        in_flight: usize,
        /// The start of the idle period. Only meaningful while `in_flight` is 0.
        quiet_since: Instant,
    },
    /// No longer receiving requests, but not signaled yet.
    Drained {
        /// The time at which it gets SIGTERM.
        term_at: Instant,
    },
    /// Shutting down after SIGTERM.
    Leaving {
        /// The time at which it gets SIGKILL.
        kill_at: Instant,
    },
    /// Sent SIGKILL, but not reaped yet.
    Killed,
}

/// One process of a node.
#[derive(Clone, Debug)]
pub struct Process {
    /// Its sequence number.
    pub serial: Serial,
    /// Its start time.
    pub since: Instant,
    /// Its lifecycle state.
    pub phase: ProcessPhase,
}

/// The state machine for all processes of one node.
#[derive(Debug)]
pub struct NodeProcesses {
    timing: ProcessTimings,
    starts: Start,
    started: Serial,
    processes: Vec<Process>,
    waiting: usize,
    stopping: bool,
}

impl NodeProcesses {
    /// Creates the state of a node that has no process.
    pub fn new(timing: ProcessTimings) -> Self {
        Self {
            timing,
            starts: Start::default(),
            started: 0,
            processes: Vec::new(),
            waiting: 0,
            stopping: false,
        }
    }

    /// Returns the processes that have not exited, oldest first.
    pub fn processes(&self) -> &[Process] {
        &self.processes
    }

    /// Returns the total number of processes started.
    pub fn started(&self) -> u64 {
        self.started
    }

    /// Returns whether shutdown was requested and all processes have exited.
    pub fn is_stopped(&self) -> bool {
        self.stopping && self.processes.is_empty()
    }

    /// Handles `event`, and returns the actions to perform.
    pub fn on(&mut self, now: Instant, event: ProcessEvent) -> Vec<ProcessAction> {
        match event {
            ProcessEvent::Request => self.request(now),
            ProcessEvent::Ended(serial) => self.ended(now, serial),
            ProcessEvent::Healthy(serial) => self.healthy(now, serial),
            ProcessEvent::Exited(serial, why) => self.exited(serial, why),
            ProcessEvent::Terminating(serial) => self.terminating(now, serial),
            ProcessEvent::Replace => self.replace(now),
            ProcessEvent::Starts(start) => {
                self.starts = start;
                Vec::new()
            }
            ProcessEvent::Stop => self.stop(now),
        }
    }

    /// Returns the next time at which [`tick`](Self::tick) must be called.
    pub fn deadline(&self) -> Option<Instant> {
        let due = |process: &Process| match process.phase {
            ProcessPhase::Starting {
                until, healthy_at, ..
            } => Some(healthy_at.map_or(until, |at| at.min(until))),
            ProcessPhase::Serving {
                in_flight: 0,
                quiet_since,
            } => Some(quiet_since + self.timing.idle_window),
            ProcessPhase::Serving { .. } | ProcessPhase::Killed => None,
            ProcessPhase::Drained { term_at } => Some(term_at),
            ProcessPhase::Leaving { kill_at } => Some(kill_at),
        };
        self.processes.iter().filter_map(due).min()
    }

    /// Handles expired timers, and returns the actions to perform.
    pub fn tick(&mut self, now: Instant) -> Vec<ProcessAction> {
        let mut actions = Vec::new();
        while self.deadline().is_some_and(|due| due <= now) {
            for index in 0..self.processes.len() {
                self.advance(now, index, &mut actions);
            }
        }
        actions
    }

    /// Restarts the idle window after the activator was paused. No request could arrive meanwhile, so a node that holds
    /// data would count as idle.
    pub fn resume(&mut self, now: Instant) {
        for process in &mut self.processes {
            if let ProcessPhase::Serving { quiet_since, .. } = &mut process.phase {
                *quiet_since = now;
            }
        }
    }

    /// Moves one process to its next state if its timer has expired.
    fn advance(&mut self, now: Instant, index: usize, actions: &mut Vec<ProcessAction>) {
        let ProcessTimings {
            start,
            idle_window,
            term_delay,
            grace,
            ..
        } = self.timing;
        let Process { serial, phase, .. } = &mut self.processes[index];
        match *phase {
            ProcessPhase::Starting { until, .. } if until <= now => {
                *phase = ProcessPhase::Killed;
                actions.push(ProcessAction::Kill(*serial));
                self.refuse(Refusal::StartTimeout(start), actions);
            }
            ProcessPhase::Starting {
                healthy_at: Some(at),
                ..
            } if at <= now => {
                *phase = ProcessPhase::Serving {
                    in_flight: std::mem::take(&mut self.waiting),
                    quiet_since: now,
                };
                actions.push(ProcessAction::Admit(*serial));
            }
            ProcessPhase::Serving {
                in_flight: 0,
                quiet_since,
            } if quiet_since + idle_window <= now => {
                *phase = ProcessPhase::Drained {
                    term_at: now + term_delay,
                };
            }
            ProcessPhase::Drained { term_at } if term_at <= now => {
                *phase = ProcessPhase::Leaving {
                    kill_at: now + grace,
                };
                actions.push(ProcessAction::Terminate(*serial));
            }
            ProcessPhase::Leaving { kill_at } if kill_at <= now => {
                *phase = ProcessPhase::Killed;
                actions.push(ProcessAction::Kill(*serial));
            }
            _ => {}
        }
    }

    fn request(&mut self, now: Instant) -> Vec<ProcessAction> {
        if self.stopping {
            return vec![ProcessAction::Refuse(Refusal::Stopping)];
        }
        for Process { serial, phase, .. } in &mut self.processes {
            match phase {
                ProcessPhase::Serving { in_flight, .. } => {
                    *in_flight += 1;
                    return vec![ProcessAction::Admit(*serial)];
                }
                ProcessPhase::Starting { .. } => {
                    self.waiting += 1;
                    return Vec::new();
                }
                ProcessPhase::Drained { .. }
                | ProcessPhase::Leaving { .. }
                | ProcessPhase::Killed => {}
            }
        }
        self.waiting += 1;
        self.launch(now)
    }

    /// Starts another process.
    fn launch(&mut self, now: Instant) -> Vec<ProcessAction> {
        self.started += 1;
        self.processes.push(Process {
            serial: self.started,
            since: now,
            phase: ProcessPhase::Starting {
                until: now + self.timing.start,
                start: self.starts,
                healthy_at: None,
            },
        });
        let mut actions = vec![ProcessAction::Launch(self.started)];
        if self.starts == Start::Fails {
            // The phase stays Starting, so the exit is treated as a failed start.
            actions.push(ProcessAction::Kill(self.started));
        }
        actions
    }

    /// Replaces the serving process as Knative replaces a pod: the new one starts immediately, and
    /// the old one gets SIGTERM later. A process that is still starting is not replaced.
    fn replace(&mut self, now: Instant) -> Vec<ProcessAction> {
        let is_serving =
            |process: &&mut Process| matches!(process.phase, ProcessPhase::Serving { .. });
        let Some(current) = self.processes.iter_mut().find(is_serving) else {
            return Vec::new();
        };
        current.phase = ProcessPhase::Drained {
            term_at: now + self.timing.term_delay,
        };
        self.launch(now)
    }

    fn terminating(&mut self, now: Instant, terminating: Serial) -> Vec<ProcessAction> {
        let kill_at = now + self.timing.grace;
        for Process { serial, phase, .. } in &mut self.processes {
            if *serial == terminating && matches!(phase, ProcessPhase::Serving { .. }) {
                *phase = ProcessPhase::Leaving { kill_at };
            }
        }
        Vec::new()
    }

    fn ended(&mut self, now: Instant, ended: Serial) -> Vec<ProcessAction> {
        for Process { serial, phase, .. } in &mut self.processes {
            if let ProcessPhase::Serving {
                in_flight,
                quiet_since,
            } = phase
                && *serial == ended
            {
                *in_flight -= 1;
                *quiet_since = now;
            }
        }
        Vec::new()
    }

    fn healthy(&mut self, now: Instant, healthy: Serial) -> Vec<ProcessAction> {
        for process in &mut self.processes {
            if let ProcessPhase::Starting {
                start, healthy_at, ..
            } = &mut process.phase
                && process.serial == healthy
                && matches!(start, Start::Well | Start::SlowMs(_))
            {
                *healthy_at = Some(process.since + start.delay());
            }
        }
        self.tick(now)
    }

    fn exited(&mut self, exited: Serial, why: String) -> Vec<ProcessAction> {
        let mut actions = Vec::new();
        let Some(index) = self.processes.iter().position(|p| p.serial == exited) else {
            return actions;
        };
        let process = self.processes.remove(index);
        if matches!(process.phase, ProcessPhase::Starting { .. }) {
            self.refuse(Refusal::Failed(why), &mut actions);
        }
        actions
    }

    fn stop(&mut self, now: Instant) -> Vec<ProcessAction> {
        let mut actions = Vec::new();
        self.stopping = true;
        self.refuse(Refusal::Stopping, &mut actions);
        let end = now + self.timing.stop_grace;
        for Process { serial, phase, .. } in &mut self.processes {
            match phase {
                ProcessPhase::Starting { .. }
                | ProcessPhase::Serving { .. }
                | ProcessPhase::Drained { .. } => {
                    *phase = ProcessPhase::Leaving { kill_at: end };
                    actions.push(ProcessAction::Terminate(*serial));
                }
                ProcessPhase::Leaving { kill_at } => *kill_at = end.min(*kill_at),
                ProcessPhase::Killed => {}
            }
        }
        actions
    }

    fn refuse(&mut self, refusal: Refusal, actions: &mut Vec<ProcessAction>) {
        if std::mem::take(&mut self.waiting) > 0 {
            actions.push(ProcessAction::Refuse(refusal));
        }
    }
}

#[cfg(test)]
mod tests;
