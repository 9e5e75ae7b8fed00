//! Records operations and their results, and checks them for linearizability.
//!
//! A read must return a value that was current at some point between its invocation and its
//! completion. A miss must be explained by a delete, an expiry, or a removal that the cache has
//! counted. A write with an unknown outcome may take effect at any time after its invocation, or
//! never.
//!
//! Each value is written once and identifies itself, which makes the check cheap (Gibbons and
//! Korach, *Testing Shared Memories*, 1997). The operations that saw a value span a *zone*. The
//! value was current from the earliest completion to the latest invocation among them, so no other
//! value was. If that interval is empty, the operations all overlap, and the value was current at
//! some point that they share.
//!
//! - [`check`]: the checker;
//! - `tests`: histories that it must reject; `simulated`: histories that it must accept.

mod check;
mod simulated;
mod tests;

use std::{
    sync::Mutex,
    time::{Duration, Instant},
};

pub(crate) use check::{Violation, check};

use crate::values::Value;

/// The time since the start of the history.
pub(crate) type Time = Duration;

/// An operation on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Set {
        value: Value,
        only_if: Option<Only>,
        ttl: Option<Duration>,
    },
    Get,
    Delete,
    Expire(Duration),
}

/// The condition of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Only {
    /// The key has no value.
    Absent,
    /// The key has a value.
    Present,
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The write, delete or TTL change was applied.
    Done,
    /// The key was missing, or the condition of the write did not hold.
    NotApplied,
    /// The value that was read, or a description of how its bytes are wrong.
    Read(Result<Value, String>),
    /// The operation was not applied, and never will be.
    Failed,
    /// The client does not know whether the operation was applied.
    Unknown,
}

/// A completed operation and its outcome.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    pub(crate) key: String,
    pub(crate) operation: Operation,
    pub(crate) invoked: Time,
    pub(crate) completed: Time,
    pub(crate) outcome: Outcome,
}

/// A thread-safe log of events.
#[derive(Debug)]
pub(crate) struct History {
    begun: Instant,
    events: Mutex<Vec<Event>>,
}

impl History {
    pub(crate) fn new() -> Self {
        Self {
            begun: Instant::now(),
            events: Mutex::default(),
        }
    }

    /// Returns the time since the start of the history.
    pub(crate) fn now(&self) -> Time {
        self.begun.elapsed()
    }

    /// Records an operation that started at `invoked` and has just completed.
    pub(crate) fn record(&self, key: &str, operation: Operation, invoked: Time, outcome: Outcome) {
        let event = Event {
            key: key.to_owned(),
            operation,
            invoked,
            completed: self.now(),
            outcome,
        };
        self.events.lock().unwrap().push(event);
    }

    /// Returns the events so far.
    pub(crate) fn events(&self) -> Vec<Event> {
        self.events.lock().unwrap().clone()
    }
}
