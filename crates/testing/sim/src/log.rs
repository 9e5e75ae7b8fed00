//! What the programs log is the log of the simulation, and tells why values may have gone.

use std::{
    collections::BTreeSet,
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
    history::{History, key_of, now},
    scenario::{Faults, Scenario},
};

/// Writes down what is logged. Clones are handles to the same.
#[derive(Clone, Debug)]
pub(crate) struct Log(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    is_kept: bool,
    faults: Faults,
    parity: usize,
    spans: AtomicU64,
    lines: Mutex<Vec<String>>,
    history: Mutex<History>,
    /// The names of proxies that know of a later one.
    fenced: Mutex<BTreeSet<String>>,
    /// Runs of the proxy that lost all members in silence, and have had none since.
    memberless: Mutex<BTreeSet<u32>>,
    /// Those that have read the log of the backing store.
    log_readers: Mutex<BTreeSet<u32>>,
}

impl Log {
    /// Of a pool that can lose `parity` members.
    pub(crate) fn new(scenario: &Scenario, parity: usize) -> Self {
        Self(Arc::new(Inner {
            is_kept: scenario.log,
            faults: scenario.faults,
            parity,
            spans: AtomicU64::new(0),
            lines: Mutex::default(),
            history: Mutex::default(),
            fenced: Mutex::default(),
            log_readers: Mutex::default(),
            memberless: Mutex::default(),
        }))
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.0.history.lock().expect("a history does not panic")
    }

    pub(crate) fn take(&self) -> Vec<String> {
        std::mem::take(&mut *self.0.lines.lock().expect("plain data"))
    }

    /// Whether a proxy knows of a later one.
    pub(crate) fn is_fenced(&self, proxy: &Process) -> bool {
        let fenced = self.0.fenced.lock().expect("plain data");
        fenced.contains(proxy.whole().name())
    }

    pub(crate) fn log_readers(&self) -> MutexGuard<'_, BTreeSet<u32>> {
        self.0.log_readers.lock().expect("plain data")
    }

    fn memberless(&self) -> MutexGuard<'_, BTreeSet<u32>> {
        self.0.memberless.lock().expect("plain data")
    }

    /// Records what an event means for clients. Events are identified by their `event` field.
    fn interpret(&self, line: &Line) {
        let mut history = self.history();
        match line.field("event") {
            "value_removed" => {
                let reason = line.field("reason");
                // A client learns from its own answer of a removal that it asked for.
                if !matches!(reason, "deleted" | "replaced" | "parked" | "migrated")
                    && let Some(key) = key_of(line.field("key"))
                {
                    history.may_vanish(key, None, now());
                }
            }
            "value_stored" => {
                let members = line.field("members").trim_matches(['[', ']']);
                let members: Vec<&str> = members.split(", ").collect();
                let distinct: BTreeSet<&str> = members.iter().copied().collect();
                if distinct.len() < members.len() {
                    let text = format!("two chunks on one member: {members:?}");
                    history.violations.push(text);
                }
                // It was written while too few nodes could be used.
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
            // Within the tolerance nothing explains a miss: what is counted here is what was left
            // of writes that never were committed. Beyond it, what only members held that were
            // not heard is not found, so the proxy cannot tell how much that was.
            "cache_open" => {
                let epoch = line.field("epoch").parse().unwrap_or(0);
                let has_members = line.field("members") != "0";
                history.opened(run_of_process(), epoch, has_members, now());
                if self.0.faults != Faults::Within {
                    history.losses += line.field("lost").parse().unwrap_or(0);
                    history.all_may_vanish(now());
                }
            }
            "recovery_without_quorum" if self.0.faults != Faults::Within => {
                history.undecided += 1;
                history.all_may_vanish(now());
            }
            "unsafe_view_change" => {
                history.all_may_vanish(now());
                // Without members it must not answer.
                if line.field("members") == "0" {
                    self.memberless().insert(run_of_process());
                } else if !Process::current().is_some_and(|it| self.is_fenced(&it)) {
                    history.unsafe_view_changes += 1;
                }
            }
            "store_open" => _ = self.log_readers().insert(run_of_process()),
            // The store loses nothing. After an unsafe view change, two runs may think that they lead.
            "parked_object_lost" | "store_log_unusable" if history.unsafe_view_changes == 0 => {
                history.violations.push(line.message.clone());
            }
            "node_joined" if self.memberless().remove(&run_of_process()) => {
                history.unsafe_view_changes += 1;
            }
            "leader_fenced" => {
                let proxy = Process::current().map(|it| it.whole().name().to_owned());
                let mut fenced = self.0.fenced.lock().expect("plain data");
                fenced.extend(proxy);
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
                let _ = write!(text, " {field}={value}");
            }
            self.0.lines.lock().expect("plain data").push(text);
        }
    }

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

/// The run of the proxy that logs.
fn run_of_process() -> u32 {
    let process = Process::current();
    let number = process
        .as_ref()
        .and_then(|it| it.whole().name().strip_prefix("proxy "));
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
