//! Decides when one listing should replace the revalidations of many objects.
//!
//! A *span* is the range of names that one page of a listing has covered. It is listed again while enough of
//! its objects are due in each *window*, which is as long as `revalidate-after`. Elsewhere nothing shows how
//! far apart two names are, so a *probe* finds out, with a backoff after each one that did not pay.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Bound::{Excluded, Unbounded},
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use infinicache_origin::ListQuery;
use tokio_util::sync::CancellationToken;

/// The number of revalidations that justify a listing. S3 charges as much for one as for 12.5 of them.
const DENSE: usize = 16;

/// The least and the most revalidations between a futile probe and the next. At the most, probes add 0.1% to
/// the bill.
const MIN_BACKOFF: usize = 128;
const MAX_BACKOFF: usize = MIN_BACKOFF << 7;

/// The maximum number of spans: a million objects in 10 MB. Beyond that, the oldest is probed again if needed.
const MAX_SPANS: usize = 1024;

/// The maximum number of recent names outside of spans.
const MAX_RECENT: usize = 4096;

/// A request for the page of a span. Concurrent reads share it.
#[derive(Debug)]
pub(crate) struct SpanListing {
    pub(crate) query: ListQuery,
    pub(crate) began: Instant,
    pub(crate) ended: CancellationToken,
    /// The sorted fingerprints of the listed versions. Not set if the origin failed.
    versions: OnceLock<Vec<u64>>,
}

impl SpanListing {
    fn new(query: ListQuery, began: Instant) -> Arc<Self> {
        Arc::new(Self {
            query,
            began,
            ended: CancellationToken::new(),
            versions: OnceLock::new(),
        })
    }

    /// Returns whether the page has the version with this fingerprint, or `None` without a page.
    pub(crate) fn has(&self, version: u64) -> Option<bool> {
        Some(self.versions.get()?.binary_search(&version).is_ok())
    }

    /// Returns the text after which the names of the page come.
    fn start(&self) -> &[u8] {
        self.query.prefix.as_bytes().max(&self.query.after)
    }
}

/// What to do about an object that is due.
#[derive(Debug)]
pub(crate) enum Plan {
    /// Revalidate it alone.
    Alone,
    /// Revalidate it alone, and send this listing too.
    Probe(Arc<SpanListing>),
    /// Send this listing, and use it.
    List(Arc<SpanListing>),
    /// Use this listing, which is in progress.
    Join(Arc<SpanListing>),
}

#[derive(Debug)]
struct Span {
    last_name: Vec<u8>,
    listed: Arc<SpanListing>,
    pending: Option<Arc<SpanListing>>,
    window_began: Instant,
    /// Up to [`DENSE`] versions that were due in this window.
    due: BTreeSet<u64>,
    /// True if the previous window was dense, however long ago. A repeated query then waits only once.
    was_dense: bool,
}

/// The spans of one origin.
#[derive(Debug, Default)]
pub(crate) struct Spans {
    window: Duration,
    by_start: BTreeMap<Vec<u8>, Span>,
    /// The names outside of spans that were due within a window, by name and by time.
    recent: BTreeSet<Vec<u8>>,
    arrivals: VecDeque<(Instant, Vec<u8>)>,
    probe: Option<Arc<SpanListing>>,
    /// The number of listings in a row that failed or did not pay.
    futile: u32,
    /// The number of revalidations until the next probe.
    backoff: usize,
}

impl Spans {
    pub(crate) fn new(window: Duration) -> Self {
        Self {
            window,
            ..Self::default()
        }
    }

    /// Counts that `version` of the object `name` is due, and returns the last page of its span.
    pub(crate) fn count(
        &mut self,
        name: &[u8],
        version: u64,
        now: Instant,
    ) -> Option<Arc<SpanListing>> {
        let window = self.window;
        let span = self.span_of(name)?;
        if now.saturating_duration_since(span.window_began) > window {
            span.was_dense = span.due.len() == DENSE;
            span.due.clear();
            span.window_began = now;
        }
        if span.due.len() < DENSE {
            span.due.insert(version);
        }
        Some(span.listed.clone())
    }

    /// Decides how to revalidate the object `name`. The caller must [`finish`](Self::finish) a new listing.
    pub(crate) fn plan(&mut self, name: &[u8], now: Instant) -> Plan {
        let min_interval = self.window / 2;
        let Some(span) = self.span_of(name) else {
            return self.plan_probe(name, now).map_or(Plan::Alone, Plan::Probe);
        };
        let is_dense = span.was_dense || span.due.len() == DENSE;
        match &span.pending {
            Some(pending) => Plan::Join(pending.clone()),
            None if is_dense && now.saturating_duration_since(span.listed.began) > min_interval => {
                Plan::List(
                    span.pending
                        .insert(SpanListing::new(span.listed.query.clone(), now))
                        .clone(),
                )
            }
            None => Plan::Alone,
        }
    }

    /// Records the last name and the versions in the page of `listing`, or `None` if it failed or was empty.
    pub(crate) fn finish(&mut self, listing: &Arc<SpanListing>, page: Option<(Vec<u8>, Vec<u64>)>) {
        let was_probe = self
            .probe
            .take_if(|probe| Arc::ptr_eq(probe, listing))
            .is_some();
        let start = listing.start().to_vec();
        let before = self.by_start.remove(&start);
        let Some((last_name, mut versions)) = page.filter(|(last_name, _)| *last_name > start)
        else {
            return self.back_off();
        };
        versions.sort_unstable();
        let _ = listing.versions.set(versions);
        let names = start.clone()..=last_name.clone();
        let covered = self.recent.extract_if(names.clone(), |_| true).count();
        self.by_start
            .extract_if(names, |_, inner| inner.last_name <= last_name)
            .for_each(drop);
        if was_probe && covered < DENSE {
            self.back_off();
        } else if was_probe {
            self.futile = 0;
        }
        let listed = listing.clone();
        let span = match before {
            Some(before) => Span {
                last_name,
                listed,
                pending: None,
                ..before
            },
            None => Span {
                last_name,
                listed,
                pending: None,
                window_began: listing.began,
                due: BTreeSet::new(),
                was_dense: covered >= DENSE,
            },
        };
        self.by_start.insert(start, span);
        if self.by_start.len() > MAX_SPANS {
            let oldest = self.by_start.values().map(|span| span.window_began).min();
            self.by_start
                .retain(|_, span| Some(span.window_began) > oldest);
        }
    }

    fn span_of(&mut self, name: &[u8]) -> Option<&mut Span> {
        let (_, span) = self
            .by_start
            .range_mut::<[u8], _>((Unbounded, Excluded(name)))
            .next_back()?;
        (name <= &span.last_name[..]).then_some(span)
    }

    fn back_off(&mut self) {
        self.backoff = MAX_BACKOFF.min(MIN_BACKOFF << self.futile.min(16));
        self.futile = self.futile.wrapping_add(1);
    }

    fn plan_probe(&mut self, name: &[u8], now: Instant) -> Option<Arc<SpanListing>> {
        while let Some((at, oldest)) = self.arrivals.front()
            && (now.saturating_duration_since(*at) >= self.window
                || self.arrivals.len() >= MAX_RECENT)
        {
            self.recent.remove(oldest);
            self.arrivals.pop_front();
        }
        if !self.recent.insert(name.to_vec()) {
            return None;
        }
        self.arrivals.push_back((now, name.to_vec()));
        self.backoff = self.backoff.saturating_sub(1);
        if self.backoff > 0 || self.probe.is_some() {
            return None;
        }
        let query = self.probe_query(name)?;
        Some(self.probe.insert(SpanListing::new(query, now)).clone())
    }

    /// Returns the query for the recent names around `name`, if there are enough between the same two spans.
    fn probe_query(&self, name: &[u8]) -> Option<ListQuery> {
        let name = name.to_vec();
        let previous = self.by_start.range(..name.clone()).next_back();
        let gap_start = previous
            .map(|(_, span)| span.last_name.clone())
            .unwrap_or_default();
        let gap_end = self
            .by_start
            .range(name.clone()..)
            .next()
            .map(|(start, _)| start);
        let before = self.recent.range(gap_start.clone()..=name).rev();
        let nearby = self
            .recent
            .range(before.take(DENSE + 1).last()?.clone()..)
            .take(2 * DENSE + 1);
        let nearby =
            Vec::from_iter(nearby.take_while(|other| gap_end.is_none_or(|end| *other <= end)));
        // The deepest directory gives the shortest page, and a policy may allow listing only there.
        let runs = nearby
            .windows(DENSE + 1)
            .rev()
            .map(|run| (run[0], common_directory(run[0], run[DENSE])));
        let (first, directory) = runs.max_by_key(|(_, directory)| directory.len())?;
        Some(ListQuery {
            prefix: str::from_utf8(directory).ok()?.to_owned(),
            delimiter: String::new(),
            // Adjacent spans cover a table in the fewest pages, but the reads may be far into a gap.
            after: if self.futile.is_multiple_of(2) {
                gap_start
            } else {
                first.clone()
            },
            // A store that repeats the name at `after` still needs only one request.
            limit: 999,
        })
    }
}

fn common_directory<'a>(first: &'a [u8], last: &[u8]) -> &'a [u8] {
    let common = first
        .iter()
        .zip(last)
        .take_while(|(one, other)| one == other)
        .count();
    let slash = first[..common].iter().rposition(|byte| *byte == b'/');
    &first[..slash.map_or(0, |at| at + 1)]
}

#[cfg(test)]
mod tests {
    use infinicache_host::clock;

    use super::*;

    const WINDOW: Duration = Duration::from_secs(2);

    /// Reads objects of a directory with `size` of them, each at its millisecond. Returns the numbers of
    /// single revalidations and of listings.
    fn requests(size: u64, may_list: bool, reads: impl Iterator<Item = (u64, u64)>) -> (u32, u32) {
        let name = |number: u64| format!("table/{number:09}").into_bytes();
        let mut spans = Spans::new(WINDOW);
        let began = clock::now();
        let mut singles = 0;
        let mut listings = 0;
        for (number, millisecond) in reads {
            let now = began + Duration::from_millis(millisecond);
            let listed = spans.count(&name(number), number, now);
            if listed.is_some_and(|listed| {
                now - listed.began < WINDOW && listed.has(number) == Some(true)
            }) {
                continue;
            }
            let plan = spans.plan(&name(number), now);
            singles += u32::from(!matches!(plan, Plan::List(_)));
            if let Plan::List(listing) | Plan::Probe(listing) = plan {
                listings += 1;
                let after = str::from_utf8(listing.start())
                    .unwrap()
                    .strip_prefix("table/")
                    .unwrap();
                let first = after.parse().map_or(0, |after: u64| after + 1);
                let end = size.min(first + listing.query.limit as u64);
                spans.finish(
                    &listing,
                    may_list.then(|| (name(end - 1), (first..end).collect())),
                );
            }
        }
        (singles, listings)
    }

    /// Returns 20,000 uniform reads.
    fn uniform(size: u64, per_second: u64) -> impl Iterator<Item = (u64, u64)> {
        let mut random = fastrand::Rng::with_seed(per_second);
        (0..20_000).map(move |count| (random.u64(..size), count * 1000 / per_second))
    }

    #[test]
    fn repeated_query_costs_one_listing_until_it_stops() {
        let queries = || (0..10 * 64).map(|count| (count % 64, count / 64 * 60_000));
        assert_eq!(requests(64, true, queries()), (17, 10));
        let lookups = (10..110).map(|minute| (7, minute * 60_000));
        assert_eq!(requests(64, true, queries().chain(lookups)), (17 + 99, 11));
    }

    #[test]
    fn dense_reads_are_found_anywhere() {
        let scan = (0..20_000).map(|count| (5_000_000 + count, count));
        for (singles, listings) in [
            requests(20_000, true, uniform(20_000, 2000)),
            requests(1 << 24, true, scan),
        ] {
            assert!(singles < 1000 && listings < 200, "{singles}, {listings}");
        }
    }

    #[test]
    fn sparse_reads_and_refusals_cause_only_probes() {
        assert_eq!(requests(20_000, true, uniform(20_000, 7)).1, 0);
        for (size, may_list, per_second) in [
            (20_000, true, 30),
            (1 << 24, true, 2000),
            (20_000, false, 2000),
        ] {
            let (_, listings) = requests(size, may_list, uniform(size, per_second));
            assert!(listings <= 8, "{listings} at {per_second} reads a second");
        }
    }
}
