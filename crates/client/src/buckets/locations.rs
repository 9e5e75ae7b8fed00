//! Remembers where the ranges of a planned read are, so that one request locates many of them.

use std::{
    collections::VecDeque,
    ops::Range,
    time::{Duration, Instant},
};

use infinicache_host::clock;
use infinicache_wire::{control::StoredExtent, s3_direct::MAX_LOCATED_BYTES};
use parking_lot::Mutex;

use super::windows::MAX_GAP;

/// How long a location is used. Its tokens last five times as long.
const MAX_AGE: Duration = Duration::from_secs(60);

/// The number of responses that are remembered. Each takes up to 400 KB.
const MAX_SPANS: usize = 8;

/// How long a request waits for the locations that another is getting. That one may be waiting for an origin.
const SHARE_TIMEOUT: Duration = Duration::from_millis(50);

/// The permission to locate ahead, which one request has at a time.
pub(super) type Permit<'a> = tokio::sync::MutexGuard<'a, ()>;

/// The ranges of one version that will be read, and their known locations.
#[derive(Debug)]
pub(super) struct Locations {
    /// Sorted, and separated by long gaps.
    planned: Vec<Range<u64>>,
    state: Mutex<State>,
    locating: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    /// Newest first.
    spans: VecDeque<Span>,
    /// True if the last response had bytes, so that requests gain nothing by waiting for each other.
    is_cold: bool,
    /// True if any response had bytes.
    has_been_cold: bool,
}

#[derive(Debug)]
struct Span {
    range: Range<u64>,
    extents: Vec<StoredExtent>,
    received: Instant,
}

impl Locations {
    pub(super) fn new(mut planned: Vec<Range<u64>>) -> Self {
        planned.retain(|range| !range.is_empty());
        planned.sort_unstable_by_key(|range| range.start);
        planned.dedup_by(|next, last| {
            let is_near = next.start.saturating_sub(last.end) <= MAX_GAP;
            if is_near {
                last.end = last.end.max(next.end);
            }
            is_near
        });
        Self {
            planned,
            state: Mutex::default(),
            locating: tokio::sync::Mutex::default(),
        }
    }

    pub(super) fn planned(&self) -> &[Range<u64>] {
        &self.planned
    }

    /// Returns the extents from the start of `range`. Otherwise returns the permit, if it is free soon.
    pub(super) async fn find(
        &self,
        range: &Range<u64>,
    ) -> Result<Vec<StoredExtent>, Option<Permit<'_>>> {
        if let Some(extents) = self.known(range) {
            return Ok(extents);
        }
        if self.state.lock().is_cold {
            return Err(None);
        }
        let permit = clock::within(SHARE_TIMEOUT, self.locating.lock()).await;
        // A range at the end of its run has nothing to share.
        let is_useful = self.end_of_span(range.start) > range.end && !self.state.lock().is_cold;
        self.known(range).ok_or(permit.filter(|_| is_useful))
    }

    fn known(&self, range: &Range<u64>) -> Option<Vec<StoredExtent>> {
        let spans = &mut self.state.lock().spans;
        let now = clock::now();
        spans.retain(|span| now < span.received + MAX_AGE);
        let span = spans
            .iter()
            .find(|span| span.range.contains(&range.start))?;
        let overlaps = |extent: &&StoredExtent| {
            extent.range.start < range.end && range.start < extent.range.end
        };
        let mut extents = Vec::from_iter(span.extents.iter().filter(overlaps).cloned());
        // A node closes a link on which an expired token is presented.
        for route in extents
            .iter_mut()
            .flat_map(|extent| &mut extent.located.routes)
        {
            route.ttl_ms = route
                .ttl_ms
                .saturating_sub((now - span.received).as_millis() as u64);
        }
        Some(extents)
    }

    /// Returns how far a request that starts at `offset` should locate.
    pub(super) fn end_of_span(&self, offset: u64) -> u64 {
        let run = self
            .planned
            .get(self.planned.partition_point(|range| range.end <= offset));
        let end = run
            .filter(|run| run.contains(&offset))
            .map_or(offset, |run| run.end);
        let state = self.state.lock();
        let known = state
            .spans
            .iter()
            .map(|span| span.range.start)
            .filter(|start| *start > offset);
        known.fold(end.min(offset.saturating_add(MAX_LOCATED_BYTES)), u64::min)
    }

    /// Records the `extents` in a response, of which the part in `range` is kept. Bytes have none.
    pub(super) fn record(&self, range: Range<u64>, extents: &[StoredExtent]) {
        let mut state = self.state.lock();
        state.is_cold = extents.is_empty();
        state.has_been_cold |= state.is_cold;
        if let Some(last) = extents.last()
            && !range.is_empty()
        {
            let range = range.start..range.end.min(last.range.end);
            state.spans.push_front(Span {
                range,
                extents: extents.to_vec(),
                received: clock::now(),
            });
            state.spans.truncate(MAX_SPANS);
        }
    }

    pub(super) fn has_been_cold(&self) -> bool {
        self.state.lock().has_been_cold
    }

    /// Forgets all locations, because whatever has moved one extent has probably moved others.
    pub(super) fn clear(&self) {
        self.state.lock().spans.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_end_with_the_planned_run() {
        let locations = Locations::new(vec![10 << 20..5 << 30, 200..300, 0..100, 50..60]);
        let ends = [0, 400, 10 << 20, 9 << 29].map(|offset| locations.end_of_span(offset));
        assert_eq!(ends, [300, 400, 1034 << 20, 5 << 30]);
    }
}
