//! What has been learned about an origin's ETags, and about its support for trailers.
//!
//! Servers behind one name may have different ETags for the same bytes, which looks like a change.
//! If asking again does not find the expected ETag, such objects must be read in one pass.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use infinicache_host::clock;
use parking_lot::Mutex;

/// How long objects are read in one pass before ranges are tried again. Trailers rest as long.
const MEMORY: Duration = Duration::from_secs(600);

const MAX_SUSPECTS: usize = 256;

/// How often an object's reads must fail on another ETag before it is read in one pass.
const MAX_RESTARTS: u32 = 2;

#[derive(Debug, Default)]
pub(crate) struct Quirks(Mutex<Learned>);

#[derive(Debug, Default)]
struct Learned {
    refuses_if_match: bool,
    has_several_etags: bool,
    accepts_trailers: bool,
    refused_trailer_at: Option<Instant>,
    /// When every response last had a new ETag.
    had_random_etags: Option<Instant>,
    suspects: VecDeque<Suspect>,
}

/// An object whose ETag has changed during a read, while its size has not.
#[derive(Debug)]
struct Suspect {
    name: String,
    failed_at: Instant,
    /// Concurrent ranges fail together, so only the next read from the start counts the failure.
    is_counted: bool,
    restarts: u32,
}

impl Quirks {
    pub(crate) fn sends_trailers(&self) -> bool {
        let learned = self.0.lock();
        let is_old = |at: Instant| clock::now() >= at + MEMORY;
        learned.accepts_trailers || learned.refused_trailer_at.is_none_or(is_old)
    }

    pub(crate) fn record_accepted_trailer(&self) {
        self.0.lock().accepts_trailers = true;
    }

    /// Records that a request with a trailer was refused. Returns whether the trailer can be the cause.
    pub(crate) fn record_refused_trailer(&self) -> bool {
        let mut learned = self.0.lock();
        learned.refused_trailer_at = Some(clock::now());
        !learned.accepts_trailers
    }

    pub(crate) fn sends_if_match(&self) -> bool {
        !self.0.lock().refuses_if_match
    }

    /// Returns how many responses with other ETags show that an object has changed.
    pub(crate) fn mismatch_limit(&self) -> usize {
        if self.0.lock().has_several_etags {
            24
        } else {
            5
        }
    }

    /// Records that the expected version was found after `If-Match` failed or other ETags were seen.
    pub(crate) fn record_match(&self, if_match_failed: bool, saw_other_etag: bool) {
        let mut learned = self.0.lock();
        learned.refuses_if_match |= if_match_failed && !saw_other_etag;
        learned.has_several_etags |= saw_other_etag;
    }

    /// Records that the expected version was not found.
    pub(crate) fn record_mismatch(&self, name: &str, has_random_etags: bool) {
        let (mut learned, now) = (self.0.lock(), clock::now());
        if has_random_etags {
            learned.had_random_etags = Some(now);
        }
        let suspects = &mut learned.suspects;
        suspects.retain(|it| now < it.failed_at + MEMORY);
        let known = suspects.iter().position(|it| it.name == name);
        let known = known.and_then(|index| suspects.remove(index));
        suspects.push_back(Suspect {
            name: name.to_owned(),
            failed_at: now,
            is_counted: false,
            restarts: known.map_or(0, |it| it.restarts),
        });
        if suspects.len() > MAX_SUSPECTS {
            suspects.pop_front();
        }
    }

    /// Records a request for the current version, and returns whether ranges of it can be trusted.
    pub(crate) fn begin(&self, name: &str) -> bool {
        let mut learned = self.0.lock();
        let is_recent = |at: Instant| clock::now() < at + MEMORY;
        if learned.had_random_etags.is_some_and(is_recent) {
            return false;
        }
        let mut suspects = learned.suspects.iter_mut();
        let Some(suspect) = suspects.find(|it| it.name == name && is_recent(it.failed_at)) else {
            return true;
        };
        suspect.restarts += u32::from(!suspect.is_counted);
        suspect.is_counted = true;
        suspect.restarts < MAX_RESTARTS
    }
}
