//! Looks up values for reading, as cheaply as the last read of each key allows.
//!
//! - A small value is fetched from the leader, instead of its location.
//! - For a larger one, the units of the first stripe are requested from the nodes that had them,
//!   concurrently with the lookup. A read takes these replies only after the leader has named the
//!   same write, and verifies them like any others. Otherwise they are dropped unseen.
//! - If the nodes still accept the value's tokens, the leader is not asked to sign new ones.

use std::{mem, ops::Range, sync::Arc};

use bytes::Bytes;
use infinicache_engine::{Error, Holders, Pool, Refusal, Reservation, read::stripe_memory};
use infinicache_erasure::Geometry;
use infinicache_host::{boxed, clock};
use infinicache_wire::{
    Version,
    control::{ControlCommand, Located},
    pages::{Offsets, PAGE_BYTES, Wanted},
};
use redis_protocol::resp2::types::BytesFrame;

use crate::{
    batch::Step,
    connection::Owner,
    direct::EarlyReads,
    error_reply::document,
    leader_client::{LeaderClient, located_value::LocatedValue},
    recent::{Hint, Location},
};

/// The maximum size of a value that is fetched from the leader, in bytes.
const SMALL_VALUE_MAX: usize = 16 << 10;

/// The maximum buffer memory for units that one lookup requests early, in bytes.
const MAX_EARLY_BYTES: usize = 16 << 20;

/// The result of a lookup.
#[derive(Debug)]
pub enum Found {
    /// The entire value.
    Value(Bytes),
    /// The location of the value.
    Located(LocatedValue),
}

/// The options of a gateway's lookups.
#[derive(Clone, Copy, Default)]
pub(crate) struct LookupOptions {
    /// This client's ID, if it asks for a key lease.
    pub(crate) holder: Option<u64>,
    /// See [`Wanted::reports`].
    pub(crate) reports: bool,
}

/// How one key is looked up.
#[derive(Default)]
struct Plan {
    fetches_value: bool,
    before: Option<Arc<Location>>,
    reuses_tokens: bool,
    options: LookupOptions,
    early: Option<(EarlyReads, Reservation)>,
    /// Set if an earlier attempt has counted the read, so that this one must not.
    counted: Option<CountedRead>,
}

/// The parts of the reply to a counted lookup that its repetition needs.
#[derive(Clone, Copy)]
struct CountedRead {
    version: Version,
    is_cached: bool,
}

/// A reply that is of no use, so that the lookup must be repeated.
struct Stale {
    counted: Option<CountedRead>,
}

/// A lookup's result: `None` if the key does not exist.
type Lookup = Result<Option<Found>, Error>;

impl LeaderClient {
    /// Looks up `keys`, of whose values the caller will read `range`, and returns a result for each.
    /// With `needs_location`, no result is a [`Found::Value`].
    ///
    /// This takes one round trip, and a second for the keys whose hints turn out to be stale.
    pub async fn look_up(
        &self,
        keys: &[Bytes],
        range: &Range<u64>,
        needs_location: bool,
    ) -> Vec<Lookup> {
        self.look_up_as(LookupOptions::default(), keys, range, needs_location)
            .await
    }

    #[boxed]
    async fn look_up_as(
        &self,
        options: LookupOptions,
        keys: &[Bytes],
        range: &Range<u64>,
        needs_location: bool,
    ) -> Vec<Lookup> {
        self.track_proxies();
        let mut allowance = MAX_EARLY_BYTES;
        let (mut plans, mut requests) = (Vec::new(), Vec::new());
        for key in keys {
            let mut plan = self.plan(key, range, needs_location, &mut allowance);
            plan.options = options;
            requests.push(self.request(key, range, &plan));
            plans.push(plan);
        }
        let replies = self
            .control()
            .pipeline_in_batch(Step::Prepare, requests)
            .await;
        let (mut results, mut stale) = (Vec::with_capacity(keys.len()), Vec::new());
        for ((key, plan), reply) in keys.iter().zip(plans).zip(replies) {
            let before = plan.before.clone();
            let result = self.confirm(key, plan, reply);
            if let Err(Stale { counted }) = result {
                stale.push((results.len(), before, counted));
            }
            results.push(result.unwrap_or(Ok(None)));
        }
        // The second round trip can be the first to show that the leader is an older release.
        for _ in 0..2 {
            if stale.is_empty() {
                break;
            }
            // The caller will report the read, unless the leader has turned out to be too old for that.
            let options = LookupOptions {
                holder: None,
                reports: options.reports && self.reports_reads(),
            };
            let plain = |before, counted| Plan {
                before,
                options,
                counted,
                ..Plan::default()
            };
            let request = |&(at, _, counted): &(usize, _, _)| {
                self.request(&keys[at], range, &plain(None, counted))
            };
            let requests: Vec<_> = stale.iter().map(request).collect();
            let replies = self
                .control()
                .pipeline_in_batch(Step::Prepare, requests)
                .await;
            for ((at, before, counted), reply) in mem::take(&mut stale).into_iter().zip(replies) {
                match self.confirm(&keys[at], plain(before.clone(), counted), reply) {
                    Ok(result) => results[at] = result,
                    Err(Stale { counted }) => stale.push((at, before, counted)),
                }
            }
        }
        for (at, ..) in stale {
            let text = "the leader was replaced by an older release";
            results[at] = Err(Error::Unreachable(text.into()));
        }
        results
    }

    /// [Looks up](Self::look_up) the location of one key.
    ///
    /// # Errors
    ///
    /// Fails if the leader or the key's origin does.
    pub async fn look_up_location(
        &self,
        key: &Bytes,
        range: &Range<u64>,
    ) -> Result<Option<LocatedValue>, Error> {
        self.look_up_one(key, range, LookupOptions::default()).await
    }

    /// Looks up the location of one key.
    pub(crate) async fn look_up_one(
        &self,
        key: &Bytes,
        range: &Range<u64>,
        options: LookupOptions,
    ) -> Result<Option<LocatedValue>, Error> {
        let found = self
            .look_up_as(options, std::slice::from_ref(key), range, true)
            .await
            .pop();
        Ok(found.expect("each key has a result")?.map(|it| match it {
            Found::Located(found) => found,
            Found::Value(_) => unreachable!("the lookup asked for a location"),
        }))
    }

    fn plan(
        &self,
        key: &[u8],
        range: &Range<u64>,
        needs_location: bool,
        allowance: &mut usize,
    ) -> Plan {
        let mut plan = Plan::default();
        match self.recent().get(key) {
            Some(Hint::Small) => plan.fetches_value = !needs_location && self.may_fetch_values(),
            Some(Hint::Located(before)) => {
                if !before.is_volatile {
                    self.start_early(&mut plan, &before, range, allowance);
                }
                plan.before = Some(before);
            }
            None => {}
        }
        plan
    }

    /// Requests the first units of `range`, unless they are in the hot cache, or need a new
    /// connection, token or parity.
    fn start_early(
        &self,
        plan: &mut Plan,
        before: &Location,
        range: &Range<u64>,
        allowance: &mut usize,
    ) -> Option<()> {
        let (direct, geometry, now) = (self.direct()?, &before.geometry, clock::now());
        let (stripe, chunks) = first_units(geometry, range)?;
        let is_quick = |chunk: usize| {
            before.members[chunk].is_some_and(|member| !self.latencies().is_slow(member, now))
        };
        chunks.clone().all(is_quick).then_some(())?;
        let links = direct.authorized_links(before.write, chunks)?;
        // A long read needs tokens that last as long as its lease.
        plan.reuses_tokens = geometry.stripes() == 1;
        if self
            .hot_cache()
            .is_some_and(|it| it.contains(before.write, stripe))
        {
            return None;
        }
        let bytes = stripe_memory(geometry);
        *allowance = allowance.checked_sub(bytes)?;
        let memory = self.budget().reserve_spare(bytes)?;
        let early = direct.read_early(before.write, geometry, stripe, links);
        plan.early = Some((early, memory));
        Some(())
    }

    fn request(&self, key: &Bytes, range: &Range<u64>, plan: &Plan) -> Vec<Bytes> {
        if plan.fetches_value {
            // Unlike `GET`, this is bounded even if the value has been replaced by a large one.
            let last = SMALL_VALUE_MAX.to_string();
            return vec!["GETRANGE".into(), key.clone(), "0".into(), last.into()];
        }
        let locate = ControlCommand::Locate {
            key: key.clone(),
            direct: self.direct().is_some() && !plan.reuses_tokens,
            peek: false,
            holder: plan.options.holder,
            wanted: self.knows_pages().then(|| Wanted {
                offsets: match plan.counted {
                    Some(_) => Offsets::NONE,
                    None => range.clone().into(),
                },
                database: None,
                reports: plan.options.reports,
            }),
        };
        locate.encode()
    }

    /// Returns the result that `reply` gives. Fails if the plan relied on a stale hint.
    fn confirm(
        &self,
        key: &Bytes,
        plan: Plan,
        reply: Result<(BytesFrame, Owner), Error>,
    ) -> Result<Lookup, Stale> {
        let stale = Stale {
            counted: plan.counted,
        };
        if plan.fetches_value {
            return match reply {
                // An empty reply may mean that the key does not exist.
                Ok((BytesFrame::BulkString(value), _))
                    if (1..=SMALL_VALUE_MAX).contains(&value.len()) =>
                {
                    // Copied, or the value would keep the connection's buffer alive.
                    Ok(Ok(Some(Found::Value(Bytes::copy_from_slice(&value)))))
                }
                // The user may be allowed to locate values, but not to run `GETRANGE`.
                Err(Error::Refused(_)) => {
                    self.stop_fetching_values();
                    Err(stale)
                }
                Ok(_) | Err(Error::Lost { .. } | Error::OutOfMemory(_)) => Err(stale),
                Err(error) => Ok(Err(error)),
            };
        }
        let (mut located, owner) = match reply {
            Ok((BytesFrame::Null, _)) => {
                self.recent().remove(key);
                return Ok(Ok(None));
            }
            Ok((reply, owner)) => match document::<Located>(reply) {
                Ok(located) => (located, owner),
                Err(error) => return Ok(Err(error)),
            },
            Err(Error::Refused(Refusal::UnknownOption)) => {
                // The next attempt has no options, which may be all that the leader lacks.
                if plan.options.reports {
                    self.forget_capabilities();
                } else if plan.options.holder.is_none() {
                    self.stop_using_pages();
                }
                return Err(stale);
            }
            Err(error) => return Ok(Err(error)),
        };
        // The reply to an empty range never says that it is cached.
        if let Some(counted) = plan.counted
            && counted.version == located.version
        {
            located.is_cached = counted.is_cached;
        }
        // A longer value needs the extents of the real range. Gateways count its long reads as they deliver them.
        let counted = (located.size <= PAGE_BYTES).then_some(CountedRead {
            version: located.version,
            is_cached: located.is_cached,
        });
        let before = plan.before.as_deref();
        let is_same =
            before.is_some_and(|it| (it.write, &it.members) == (located.write, &located.members));
        // The reader reserves its own memory, and could deadlock if it waited while holding this.
        let early = plan.early.filter(|_| is_same).map(|(early, _)| early);
        let found = match LocatedValue::new(self.clone(), located, Some(owner)) {
            Ok(found) => found.with_early_reads(early),
            Err(error) => return Ok(Err(error)),
        };
        if plan.reuses_tokens && !is_same {
            return Err(Stale { counted });
        }
        if !is_same || before.is_some_and(|it| it.is_volatile) {
            self.remember(key, &found, before.is_some() && !is_same);
        }
        Ok(Ok(Some(Found::Located(found))))
    }

    fn remember(&self, key: &Bytes, found: &LocatedValue, is_volatile: bool) {
        let located = found.located();
        let hint = match found.routes() {
            _ if (1..=SMALL_VALUE_MAX as u64).contains(&located.size) => Hint::Small,
            _ if located.record.is_some() => return self.recent().remove(key),
            Some(routes) => Hint::Located(Arc::new(Location {
                write: located.write,
                geometry: found.geometry(),
                members: located.members.clone(),
                is_volatile,
                _routes: routes.clone(),
            })),
            None => return self.recent().remove(key),
        };
        self.recent().insert(key, hint);
    }
}

/// Returns the first stripe of `range`, and the chunks that hold its part of that stripe.
fn first_units(geometry: &Geometry, range: &Range<u64>) -> Option<(u32, Range<usize>)> {
    let end = range.end.min(geometry.size());
    let stripe = geometry.stripes_of(range.start.min(end)..end).next()?;
    let (mut at, mut chunks) = (geometry.stripe_offset(stripe), None::<Range<usize>>);
    for chunk in 0..geometry.code().data() {
        let next = at + geometry.unit_len(stripe, chunk) as u64;
        if at.max(range.start) < next.min(end) {
            chunks.get_or_insert(chunk..chunk).end = chunk + 1;
        }
        at = next;
    }
    Some((stripe, chunks?))
}

#[cfg(test)]
mod tests {
    use infinicache_erasure::Code;

    use super::*;

    #[test]
    fn only_units_in_the_range_are_requested_early() {
        let geometry = Geometry::new(8 << 20, Code::new(4, 2).unwrap());
        let (unit, stripe) = (geometry.unit() as u64, geometry.stripe() as u64);
        for (range, expected) in [
            (0..u64::MAX, Some((0, 0..4))),
            (unit..unit + 1, Some((0, 1..2))),
            (stripe + 3 * unit - 1..u64::MAX, Some((1, 2..4))),
            (5..5, None),
            (8 << 20..u64::MAX, None),
        ] {
            assert_eq!(first_units(&geometry, &range), expected, "{range:?}");
        }
    }
}
