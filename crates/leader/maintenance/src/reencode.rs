//! Rewrites values after the pool's code has widened or narrowed, and detects when it can narrow.
//!
//! A wider code frees memory; a narrower one lets nodes scale to zero.

use std::{future::ready, sync::Weak, time::Duration};

use futures_util::{StreamExt, stream};
use infinicache_erasure::{Code, Geometry};
use infinicache_host::{backoff::Backoff, clock, task};
use infinicache_objects::{AwakeHosts, Object, Survive, chunk_fits, within};
use infinicache_wire::{NodeClass, footprint};
use tokio::time;
use tracing::debug;

use crate::{
    cause::Cause,
    consolidation::ScaleDownPolicy,
    maintenance::Maintenance,
    rate_limiter::RateLimiter,
    relocation::{Destination, Moved},
    scan::Scan,
};

/// The number of values that are rewritten concurrently in a small pool.
const PARALLEL: usize = 2;

/// The maximum interval between surveys of all values.
const SURVEY_EVERY: Duration = Duration::from_secs(10);

/// The pause after batches in which every value failed, for example for lack of space.
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), SURVEY_EVERY);

/// The code narrows only if node usage would stay within this percentage, which is below the
/// threshold for widening.
const NARROW_PERCENT: u64 = 50;

/// Re-encodes values. If `limiter` is `None`, only new values get the new code. Never returns.
pub(crate) async fn run(cache: Maintenance, policy: ScaleDownPolicy, limiter: Option<RateLimiter>) {
    let growth = &cache.growth;
    let period = policy.delay.clamp(Duration::from_secs(1), SURVEY_EVERY);
    let mut scan = Scan::default();
    let mut surveyed = None;
    let mut backoff = RETRY;
    loop {
        if cache.objects.check_open().is_err() {
            time::sleep(RETRY.first()).await;
            continue;
        }
        if surveyed.is_none_or(|at| clock::now() >= at + period) {
            apply_survey(&cache, &policy, surveyed.is_none()).await;
            surveyed = Some(clock::now());
        }
        let codes = Codes::of(&cache);
        let cost = |object: &Object| codes.is_outdated(object).then_some(object.stored_size());
        let batch = match &limiter {
            Some(limiter) if growth.has_outdated() => {
                scan.scale = limiter.concurrency(cache.transfers.max_pool_transfers() / PARALLEL);
                scan.batch(&cache.objects, cost).await
            }
            _ => Vec::new(),
        };
        let Some(limiter) = limiter.as_ref().filter(|_| !batch.is_empty()) else {
            growth.set_outdated(codes.width, false);
            growth.until_changed(period).await;
            continue;
        };
        growth.set_reencoding(true);
        let throttle = limiter.begin();
        let bytes = stream::iter(batch)
            .map(|object| rewrite(&cache, object))
            .buffer_unordered(PARALLEL * scan.scale)
            .fold(0, |sum, bytes| ready(sum + bytes.unwrap_or(0)))
            .await;
        if bytes > 0 {
            throttle.throttle(bytes).await;
            growth.record_progress();
        }
        growth.set_reencoding(false);
        if bytes > 0 {
            backoff.reset();
        } else {
            growth.until_changed(backoff.next_delay()).await;
        }
    }
}

/// Rewrites one value, and returns its size.
async fn rewrite(cache: &Maintenance, object: Weak<Object>) -> Option<u64> {
    let object = object.upgrade()?;
    let memory = Destination::Class(NodeClass::Memory);
    let moved = cache.relocate(&object, memory, Cause::Improvement).await;
    let moved = moved.inspect_err(|error| debug!(?object, %error, "cannot re-encode a value"));
    (moved.ok()? == Moved::Rewritten).then(|| object.stored_size())
}

/// A snapshot of the state that determines a value's code.
struct Codes<'a> {
    cache: &'a Maintenance,
    width: usize,
    /// The number of nodes that are awake or can be woken.
    nodes: usize,
    hosts: AwakeHosts,
}

impl<'a> Codes<'a> {
    fn of(cache: &'a Maintenance) -> Self {
        let usable = cache.nodes.availability().usable_in(NodeClass::Memory);
        Self {
            cache,
            width: cache.growth.width(),
            nodes: usable.iter().filter(|node| !node.doubtful).count(),
            hosts: AwakeHosts::of(&cache.nodes, NodeClass::Memory),
        }
    }

    /// Returns the code that `object` would have at full width, or `None` if it is not in memory.
    fn full(&self, object: &Object) -> Option<Code> {
        let is_in_memory = object.residence.level_on_nodes() == Some(NodeClass::Memory.level());
        let full = is_in_memory.then(|| {
            self.cache
                .placement
                .full_code(object.object_key(), Some(object.stored_size()))
        })?;
        let survive = self.cache.placement.must_survive(object.object_key());
        Some(match survive {
            Survive::Host => self.hosts.code(full).unwrap_or(full),
            Survive::Nodes => full,
        })
    }

    fn is_outdated(&self, object: &Object) -> bool {
        let Some(wanted) = self.full(object).map(|code| within(code, self.width)) else {
            return false;
        };
        let code = object.code();
        (code.data() < wanted.data() || code.width() > self.width.max(wanted.width()))
            && wanted.width() <= self.nodes
            && !self.cache.objects.catalog().is_flushed(object)
    }
}

/// The result of examining all values in memory.
struct Survey {
    /// The code width at the time of the survey.
    width: usize,
    widest: usize,
    has_outdated: bool,
    /// The smallest width at which all values would fit.
    fits: usize,
}

async fn apply_survey(cache: &Maintenance, policy: &ScaleDownPolicy, is_first: bool) {
    let (all, percent) = (cache.clone(), policy.low_percent.min(NARROW_PERCENT));
    // This visits every object, so it must not run on a thread that serves clients.
    let Ok(survey) = task::spawn_blocking(move || survey(&all, percent)).await else {
        return;
    };
    let growth = &cache.growth;
    growth.set_outdated(survey.width, survey.has_outdated);
    growth.update(|sizing| {
        if is_first {
            sizing.resume(survey.widest);
        }
        if percent > 0 {
            sizing.content_fits(clock::now(), survey.fits, policy.delay);
        }
    });
}

/// Examines all values, assuming that nodes may be filled to `percent`.
fn survey(cache: &Maintenance, percent: u64) -> Survey {
    let codes = Codes::of(cache);
    let growth = &cache.growth;
    let (widths, supply) = (growth.widths(), growth.supply());
    // The bytes that each width would take, or `None` if some value does not fit it.
    let mut steps: Vec<_> = widths.steps().map(|width| (width, Some(0))).collect();
    let (mut widest, mut has_outdated) = (0, false);
    cache.objects.catalog().for_each(|object| {
        let Some(full) = codes.full(&object) else {
            return;
        };
        widest = widest.max(object.code().width());
        has_outdated = has_outdated || codes.is_outdated(&object);
        let (size, label) = (object.stored_size(), object.label_length());
        for (width, total) in &mut steps {
            let code = within(full, *width);
            let geometry = Geometry::new(size, code);
            let chunk = footprint(geometry.chunk_len(0), geometry.unit() as u64, label);
            let fits = code.width() <= *width && chunk_fits(size, code, supply.node_bytes);
            *total = total
                .filter(|_| fits)
                .map(|it| it + chunk * code.width() as u64);
        }
    });
    let holds_all = |(width, total): &&(usize, Option<u64>)| {
        total.is_some_and(|bytes| supply.width_for(bytes, percent) <= *width)
    };
    Survey {
        width: codes.width,
        widest,
        has_outdated,
        fits: steps.iter().find(holds_all).map_or(widths.full, |it| it.0),
    }
}
