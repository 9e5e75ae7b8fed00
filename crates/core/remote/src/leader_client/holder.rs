//! The state of a client that takes key leases, and when it has a session.

use std::{
    num::NonZero,
    time::{Duration, Instant},
};

use infinicache_wire::Version;

use super::located_value::LocatedValue;
use crate::{lease_table::LeaseTable, listed::Listed};

/// A holder of key leases.
#[derive(Debug)]
pub(crate) struct Holder {
    pub(crate) id: u64,
    pub(crate) table: LeaseTable<LocatedValue>,
    pub(crate) listed: Listed,
    /// The last session that it has ended. That request may still be under way.
    pub(crate) ended: Option<Version>,
    /// The time from which a session may start, or `None` while one is being renewed.
    pub(crate) may_start_at: Option<Instant>,
    /// The last time at which the reads reached the threshold.
    pub(crate) busy_at: Instant,
    /// True while extents are located ahead of a reader.
    pub(crate) is_locating: bool,
    /// The reads per second from which a session saves more requests than it costs.
    threshold: NonZero<u32>,
    /// The start of the current second.
    counting_since: Instant,
    reads: u32,
}

impl Holder {
    pub(crate) fn new(id: u64, threshold: NonZero<u32>, now: Instant) -> Self {
        Self {
            id,
            table: LeaseTable::default(),
            listed: Listed::default(),
            ended: None,
            may_start_at: Some(now),
            busy_at: now,
            is_locating: false,
            threshold,
            counting_since: now,
            reads: 0,
        }
    }

    /// Counts a read, and returns whether the caller must start a session.
    pub(crate) fn count_read(&mut self, now: Instant) -> bool {
        if now >= self.counting_since + Duration::from_secs(1) {
            self.counting_since = now;
            self.reads = 0;
        }
        self.reads += 1;
        self.reads >= self.threshold.get() && self.expect_reads(now)
    }

    /// Keeps the session alive, and returns whether the caller must start it.
    pub(crate) fn expect_reads(&mut self, now: Instant) -> bool {
        self.busy_at = now;
        self.may_start_at.take_if(|it| *it <= now).is_some()
    }
}
