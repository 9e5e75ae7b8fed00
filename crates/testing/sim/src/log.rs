//! Captures the programs' log events, and derives from them which values may have disappeared.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::{self, Write},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use infinicache_host::simulation::Process;
use tracing::{
    Event, Level, Metadata, Subscriber,
    field::{Field, Visit},
    span,
};

use crate::{
    history::{History, Millis, key_of, now},
    scenario::{Faults, Scenario},
    shortcuts::{self, Shortcut},
};

/// A log event that decides which unflushed writes must still reach the origin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Report {
    Lost(String),
    GivenUp(String),
    /// A write of this key has gone through although the nodes lack its claim.
    Unrecorded(String),
    NewLeader,
}

/// An eviction that has made room for a move. The stored keys are escaped.
#[derive(Clone, Debug)]
pub(crate) struct Eviction {
    pub(crate) at: Millis,
    pub(crate) victim: String,
    pub(crate) moved: String,
}

/// A tracing subscriber that records log events. Clones share the same state.
#[derive(Clone, Debug)]
pub(crate) struct Log(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    is_kept: bool,
    faults: Faults,
    parity: usize,
    /// How far the clock of a proxy may be behind, in milliseconds.
    skew: u64,
    spans: AtomicU64,
    lines: Mutex<Vec<String>>,
    history: Mutex<History>,
    reports: Mutex<Vec<(Millis, Report)>>,
    evictions: Mutex<Vec<Eviction>>,
    /// The time at which each key last lost its value or its unflushed write.
    losses: Mutex<BTreeMap<String, Millis>>,
    /// The proxies, or the terms of replicas, that have learned of a newer leader.
    fenced: Mutex<Vec<Process>>,
    /// Proxies whose members all became unresponsive, and that have had no members since.
    memberless: Mutex<BTreeSet<u32>>,
    /// Proxies that have replayed the backing store's log.
    log_readers: Mutex<BTreeSet<u32>>,
    /// The writes for which a client has presented a ticket.
    ticketed: Mutex<BTreeSet<String>>,
}

impl Log {
    /// Creates the log for a pool that tolerates the loss of `parity` members.
    pub(crate) fn new(scenario: &Scenario, parity: usize, skew: u64) -> Self {
        Self(Arc::new(Inner {
            is_kept: scenario.log,
            faults: scenario.faults,
            parity,
            skew,
            spans: AtomicU64::new(0),
            lines: Mutex::default(),
            history: Mutex::default(),
            reports: Mutex::default(),
            evictions: Mutex::default(),
            losses: Mutex::default(),
            fenced: Mutex::default(),
            log_readers: Mutex::default(),
            memberless: Mutex::default(),
            ticketed: Mutex::default(),
        }))
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.0.history.lock().expect("a history does not panic")
    }

    pub(crate) fn reports(&self) -> MutexGuard<'_, Vec<(Millis, Report)>> {
        self.0.reports.lock().expect("lock is not poisoned")
    }

    pub(crate) fn evictions(&self) -> MutexGuard<'_, Vec<Eviction>> {
        self.0.evictions.lock().expect("lock is not poisoned")
    }

    pub(crate) fn losses(&self) -> MutexGuard<'_, BTreeMap<String, Millis>> {
        self.0.losses.lock().expect("lock is not poisoned")
    }

    pub(crate) fn take(&self) -> Vec<String> {
        std::mem::take(&mut *self.0.lines.lock().expect("lock is not poisoned"))
    }

    /// Returns whether a proxy knows of a newer leader.
    pub(crate) fn is_fenced(&self, proxy: &Process) -> bool {
        let fenced = self.0.fenced.lock().expect("lock is not poisoned");
        fenced
            .iter()
            .any(|term| term.root().name() == proxy.root().name())
    }

    /// Like [`Self::is_fenced`], but ignores earlier terms. A replica can lead again after those.
    fn is_term_fenced(&self, proxy: &Process) -> bool {
        let fenced = self.0.fenced.lock().expect("lock is not poisoned");
        fenced
            .iter()
            .any(|term| term.is_alive() && term.root().name() == proxy.root().name())
    }

    pub(crate) fn log_readers(&self) -> MutexGuard<'_, BTreeSet<u32>> {
        self.0.log_readers.lock().expect("lock is not poisoned")
    }

    fn memberless(&self) -> MutexGuard<'_, BTreeSet<u32>> {
        self.0.memberless.lock().expect("lock is not poisoned")
    }

    fn ticketed(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.0.ticketed.lock().expect("lock is not poisoned")
    }

    /// Counts the shortcut in a write to a Redis or S3 port, if any. A ticket counts once its value is stored.
    pub(crate) fn record_write(&self, bytes: &[u8]) {
        match shortcuts::recognize(bytes) {
            Some(Shortcut::Ticket { write }) => _ = self.ticketed().insert(write),
            Some(Shortcut::Pipeline(kind)) => *self.history().served.entry(kind).or_default() += 1,
            None => {}
        }
    }

    /// Records what an event means for clients. Events are identified by their `event` field.
    fn interpret(&self, line: &Line) {
        let mut history = self.history();
        let report = |report| self.reports().push((now(), report));
        match line.field("event") {
            "write_back_lost" => {
                self.losses().insert(line.field("key").into(), now());
                report(Report::Lost(line.field("key").into()));
            }
            "write_back_abandoned" => report(Report::GivenUp(line.field("key").into())),
            "claim_unrecorded" => report(Report::Unrecorded(line.field("key").into())),
            "evicted_for_move" => self.evictions().push(Eviction {
                at: now(),
                victim: line.field("victim").into(),
                moved: line.field("moved").into(),
            }),
            "value_removed" => {
                let reason = line.field("reason");
                if reason == "lost" {
                    self.losses().insert(line.field("key").into(), now());
                }
                // A removal that a client requested is covered by the reply to that client.
                if !matches!(reason, "deleted" | "replaced" | "parked" | "migrated")
                    && let Some(key) = key_of(line.field("key"))
                {
                    history.may_vanish(key, None, now());
                }
            }
            "value_stored" => {
                if self.ticketed().remove(line.field("write")) {
                    *history.served.entry("ticket").or_default() += 1;
                }
                let members = line.field("members").trim_matches(['[', ']']);
                let members: Vec<&str> = members.split(", ").collect();
                let distinct: BTreeSet<&str> = members.iter().copied().collect();
                if distinct.len() < members.len() {
                    let text = format!("two chunks on one member: {members:?}");
                    history.violations.push(text);
                }
                // A value written with reduced parity, for lack of nodes, may be lost.
                let parity = line.field("code").split('+').nth(1);
                if parity.and_then(|it| it.parse().ok()) < Some(self.0.parity)
                    && let Some(key) = key_of(line.field("key"))
                {
                    history.may_vanish(key, None, now());
                }
            }
            "object_lost" if line.field("members").split(',').count() > self.0.parity => {
                history.losses += 1;
            }
            // Within the fault tolerance, recovery excuses no miss: `lost` then counts only the
            // remains of uncommitted writes. Beyond it, values held only by unreachable members are
            // never seen, so the proxy cannot count them and any value may be missing.
            "cache_open" => {
                report(Report::NewLeader);
                let epoch = line.field("epoch").parse().unwrap_or(0);
                let has_members = line.field("members") != "0";
                history.opened(run_of_process(), epoch, has_members, now());
                if self.0.faults != Faults::Within {
                    history.losses += line.field("lost").parse().unwrap_or(0);
                    if !has_members {
                        history.all_may_outlive(self.0.skew);
                    }
                    history.all_may_vanish(now());
                }
            }
            "recovery_without_quorum" if self.0.faults != Faults::Within => {
                history.undecided += 1;
                history.all_may_vanish(now());
            }
            "unsafe_view_change" => {
                history.all_may_vanish(now());
                // Without members the proxy must not serve requests, so nothing is excused yet.
                if line.field("members") == "0" {
                    self.memberless().insert(run_of_process());
                } else if !Process::current().is_some_and(|it| self.is_term_fenced(&it)) {
                    history.unsafe_view_changes += 1;
                }
            }
            "store_open" => _ = self.log_readers().insert(run_of_process()),
            // The store itself loses nothing, but there can be two leaders after an unsafe view
            // change.
            "parked_object_lost" | "store_log_unusable" if history.unsafe_view_changes == 0 => {
                history.violations.push(line.message.clone());
            }
            "node_joined" if self.memberless().remove(&run_of_process()) => {
                history.unsafe_view_changes += 1;
            }
            "leader_fenced" => {
                let mut fenced = self.0.fenced.lock().expect("lock is not poisoned");
                fenced.extend(Process::current());
            }
            _ => {}
        }
    }
}

impl Subscriber for Log {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let is_wanted = match *metadata.level() {
            Level::ERROR | Level::WARN => true,
            Level::INFO | Level::DEBUG => self.0.is_kept,
            Level::TRACE => false,
        };
        let has_event = metadata.fields().field("event").is_some();
        metadata.target().starts_with("infinicache") && (is_wanted || has_event)
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(self.0.spans.fetch_add(1, Relaxed) + 1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut line = Line::default();
        event.record(&mut line);
        self.interpret(&line);
        if self.0.is_kept {
            let process = Process::current();
            let name = process.as_ref().map_or("world", Process::name);
            let level = event.metadata().level();
            let mut text = format!("{:>6} {name} {level} {}", now(), line.message);
            for (field, value) in &line.fields {
                // tokio numbers tasks across all runs of a process.
                let has_task_id = value.starts_with("task ") && value.ends_with(" was cancelled");
                let value = if has_task_id { "cancelled" } else { value };
                let _ = write!(text, " {field}={value}");
            }
            self.0
                .lines
                .lock()
                .expect("lock is not poisoned")
                .push(text);
        }
    }

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

/// Returns the ID of the current proxy process, or 0 in any other process.
fn run_of_process() -> u32 {
    let process = Process::current();
    let number = process
        .as_ref()
        .and_then(|it| it.root().name().strip_prefix("proxy "));
    number.and_then(|it| it.parse().ok()).unwrap_or(0)
}

#[derive(Debug, Default)]
struct Line {
    message: String,
    fields: Vec<(&'static str, String)>,
}

impl Line {
    fn field(&self, name: &str) -> &str {
        let found = self.fields.iter().find(|(field, _)| *field == name);
        found.map_or("", |(_, value)| value)
    }
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        match field.name() {
            "message" => self.message = format!("{value:?}"),
            name => self.fields.push((name, format!("{value:?}"))),
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => self.message = value.to_owned(),
            name => self.fields.push((name, value.to_owned())),
        }
    }
}
