//! Fetches one stripe: requests and verifies its units, and reconstructs missing ones.

use std::{
    future::Future,
    ops::Range,
    pin::{Pin, pin},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::StreamExt;
use infinicache_erasure::{Coder, Geometry};
use infinicache_host::{blank, clock};
use infinicache_wire::{ChunkId, MemberId, Reply, Request, checksum};
use infinicache_zero_copy::loan::Lender;
use tokio::time;

use crate::{
    budget::Reservation,
    error::Error,
    in_flight::InFlight,
    link::NodeLink,
    pool::{Holders, Incident, Pool},
    source::zeros,
    stripe::{FetchPlan, FetchStatus, Holder},
};

/// The total time allowed for fetching a stripe.
const STRIPE_DEADLINE: Duration = Duration::from_secs(20);

/// How long the other members may take once a chunk of a value that [may be freed](Holders::may_be_freed) is missing.
/// The value has then probably been replaced, and locating it again is faster than waiting for a dead member.
const OUTDATED_DEADLINE: Duration = Duration::from_secs(2);

/// Fetches the `wanted` units of one stripe and returns them in that order.
///
/// Each unit holds its share of `memory` until its last reference is dropped.
///
/// # Errors
///
/// [`Error::Lost`] if too few units are left, [`Error::Unreachable`] if too few of their members
/// can be reached, [`Error::TimedOut`] if the units do not arrive in time.
pub async fn fetch<P: Pool, F: Holders>(
    pool: &P,
    found: &F,
    stripe: u32,
    wanted: &[usize],
    mut memory: Reservation,
) -> Result<Vec<Bytes>, Error> {
    let mut fetch = Fetch::new(pool.clone(), found.clone(), stripe, wanted.to_vec());
    let units = fetch.rest().await?.into_iter();
    Ok(units.map(|it| memory.split(it.len()).hold(it)).collect())
}

/// A pending request for a unit. Resolves to the chunk index, the start time and the reply.
type UnitRequest = Pin<Box<dyn Future<Output = (usize, Instant, Reply)> + Send>>;

/// The state of a stripe fetch in progress.
pub(super) struct Fetch<'a, P: Pool, F: Holders> {
    pool: P,
    found: F,
    geometry: Geometry,
    stripe: u32,
    members: Vec<Option<MemberId>>,
    plan: FetchPlan,
    requests: InFlight<UnitRequest>,
    wanted: Vec<usize>,
    /// The number of wanted units already returned.
    returned: usize,
    /// Empty for a unit that has arrived in its buffer.
    units: Vec<Bytes>,
    /// The caller's buffers for whole units, each with its chunk index.
    buffers: Vec<(usize, Lender<'a>)>,
    /// The number of units that may exist, but whose members are unreachable.
    unreachable: usize,
    /// True if the value's location is probably outdated.
    is_outdated: bool,
    deadline: Instant,
}

impl<'a, P: Pool, F: Holders> Fetch<'a, P, F> {
    pub(super) fn new(pool: P, found: F, stripe: u32, wanted: Vec<usize>) -> Self {
        let geometry = found.geometry();
        let code = geometry.code();
        let members: Vec<_> = (0..code.width()).map(|index| found.holder(index)).collect();
        let now = clock::now();
        let holder = |index: usize| match members[index] {
            _ if geometry.unit_len(stripe, index) == 0 => Holder::Empty,
            None => Holder::Nobody,
            Some(member) if pool.latencies().is_slow(member, now) => Holder::Slow,
            Some(_) => Holder::Quick,
        };
        let holders: Vec<Holder> = (0..code.width()).map(holder).collect();
        Self {
            pool,
            found,
            geometry,
            stripe,
            plan: FetchPlan::new(&holders, &wanted, code.data()),
            members,
            requests: InFlight::with_capacity(code.width()),
            wanted,
            returned: 0,
            units: vec![Bytes::new(); code.width()],
            buffers: Vec::new(),
            unreachable: 0,
            is_outdated: false,
            deadline: now + STRIPE_DEADLINE,
        }
    }

    /// Prepares to fetch the units that overlap `range` of a stripe. Also returns the range that
    /// they cover.
    pub(super) fn of_range(
        pool: &P,
        found: &F,
        stripe: u32,
        range: &Range<usize>,
    ) -> (Self, Range<usize>) {
        let geometry = found.geometry();
        let unit = geometry.unit_len(stripe, 0);
        let wanted = range.start / unit..range.end.div_ceil(unit);
        let covered = wanted.start * unit..geometry.stripe_len(stripe).min(wanted.end * unit);
        let fetch = Self::new(pool.clone(), found.clone(), stripe, wanted.collect());
        (fetch, covered)
    }

    /// Has the wanted unit `index` delivered to `buffer`, which must have its length. It may then be returned empty.
    pub(super) fn deliver_to(&mut self, index: usize, buffer: &'a mut [u8]) {
        self.buffers.push((index, Lender::new(buffer)));
    }

    /// Returns the next wanted unit and any consecutive ones that have arrived. The result is empty
    /// only after the last unit.
    ///
    /// # Errors
    ///
    /// See [`fetch`].
    pub(super) async fn next(&mut self) -> Result<Vec<Bytes>, Error> {
        self.next_units(true).await
    }

    /// Waits for all remaining wanted units and returns them.
    ///
    /// # Errors
    ///
    /// See [`fetch`].
    pub(super) async fn rest(&mut self) -> Result<Vec<Bytes>, Error> {
        self.next_units(false).await
    }

    /// Returns whether all wanted units have been returned.
    pub(super) fn is_complete(&self) -> bool {
        self.returned == self.wanted.len()
    }

    async fn next_units(&mut self, early: bool) -> Result<Vec<Bytes>, Error> {
        self.advance(early).await?;
        let here = self.wanted[self.returned..].iter();
        let here = here.take_while(|index| self.plan.is_received(**index));
        let units: Vec<Bytes> = here.map(|&index| self.units[index].clone()).collect();
        self.returned += units.len();
        Ok(units)
    }

    /// Drives the fetch until all wanted units have arrived, or only the next one if `early`.
    async fn advance(&mut self, early: bool) -> Result<(), Error> {
        let mut timer = pin!(time::sleep_until(self.deadline.into()));
        loop {
            for index in self
                .plan
                .next_requests(self.pool.late_at(self.found.level()))
            {
                let asking = self.request_unit(index);
                self.requests.push(Box::pin(asking));
            }
            match self.plan.status() {
                FetchStatus::Complete => return Ok(()),
                FetchStatus::Reconstructible => {
                    self.reconstruct();
                    return Ok(());
                }
                FetchStatus::Lost { have } => return Err(self.too_few(have)),
                FetchStatus::Waiting
                    if early && self.plan.is_received(self.wanted[self.returned]) =>
                {
                    return Ok(());
                }
                FetchStatus::Waiting => {}
            }
            let alarm = self
                .plan
                .next_late()
                .map_or(self.deadline, |at| at.min(self.deadline));
            if timer.deadline() != alarm.into() {
                timer.as_mut().reset(alarm.into());
            }
            tokio::select! {
                biased;
                Some((index, asked_at, reply)) = self.requests.next() => {
                    self.on_reply(index, asked_at, reply);
                }
                () = &mut timer => {
                    if alarm == self.deadline {
                        return Err(self.timeout_error());
                    }
                    self.hedge();
                }
            }
        }
    }

    fn timeout_error(&self) -> Error {
        if self.is_outdated {
            Error::Unreachable("the value's nodes, of which some lack its chunks".into())
        } else {
            Error::TimedOut("reading a stripe".into())
        }
    }

    /// Returns the error for a stripe of which only `have` units are available.
    fn too_few(&self, have: usize) -> Error {
        let need = self.geometry.code().data();
        let away = self.unreachable;
        if have + away >= need {
            Error::Unreachable(format!(
                "{away} of the value's nodes, and a read requires {need} chunks"
            ))
        } else {
            Error::Lost { have, need }
        }
    }

    /// Requests a unit from its member.
    fn request_unit(
        &self,
        index: usize,
    ) -> impl Future<Output = (usize, Instant, Reply)> + Send + use<P, F> {
        let chunk = self.found.write().chunk(index);
        let want = self.geometry.unit_len(self.stripe, index) as u32;
        let request = Request::Get {
            chunk,
            unit: self.stripe,
            want,
        };
        let link = self.members[index].and_then(|member| self.pool.link(member));
        // A simulated link delivers a placeholder for a blank unit.
        let buffer = self
            .buffer(index)
            .filter(|_| blank::bytes(want as usize).is_none());
        let loan = buffer.and_then(Lender::loan);
        async move {
            let asked_at = clock::now();
            let reply = match link {
                Some(link) => link.call_into(request, loan).await,
                None => Reply::Unreachable,
            };
            (index, asked_at, reply)
        }
    }

    /// Verifies a received unit while it is still in the CPU cache, and stores it.
    fn on_reply(&mut self, index: usize, asked_at: Instant, reply: Reply) {
        let chunk = self.found.write().chunk(index);
        let (bytes, sealed) = match reply {
            Reply::Done { bytes, checksum } => (bytes, checksum),
            Reply::NotFound => {
                if self.found.may_be_freed() {
                    self.is_outdated = true;
                    self.deadline = self.deadline.min(clock::now() + OUTDATED_DEADLINE);
                }
                return self.discard_chunk(chunk, Incident::Missing);
            }
            _ => {
                self.unreachable += 1;
                return self.plan.failed(index);
            }
        };
        if let Some(member) = self.members[index] {
            let now = clock::now();
            self.pool
                .latencies()
                .record_reply(self.found.level(), member, now - asked_at, now);
        }
        if self.in_place(index).is_some() {
            return self.plan.received(index);
        }
        let is_valid = bytes.len() == self.geometry.unit_len(self.stripe, index)
            && checksum(chunk, self.stripe, &bytes) == sealed;
        if !is_valid {
            return self.discard_chunk(chunk, Incident::Corrupt);
        }
        self.accept(index, bytes);
    }

    fn buffer(&self, index: usize) -> Option<&Lender<'a>> {
        let (_, buffer) = self.buffers.iter().find(|(of, _)| *of == index)?;
        Some(buffer)
    }

    /// Returns a unit that has been received and verified in its buffer.
    fn in_place(&self, index: usize) -> Option<&[u8]> {
        self.buffer(index)?.verified()
    }

    /// Keeps a valid unit, and copies it to its buffer, to which no late reply can write from then on.
    fn accept(&mut self, index: usize, unit: Bytes) {
        let buffer = self.buffers.iter_mut().find(|(of, _)| *of == index);
        if let Some((_, buffer)) = buffer.filter(|_| !blank::is_blank(&unit)) {
            buffer.revoke().copy_from_slice(&unit);
        }
        self.units[index] = unit;
        self.plan.received(index);
    }

    fn discard_chunk(&mut self, chunk: ChunkId, incident: fn(ChunkId, MemberId) -> Incident) {
        let index = usize::from(chunk.index);
        if let Some(member) = self.members[index] {
            self.pool.note(incident(chunk, member));
            self.found.give_up(index, member);
        }
        self.plan.failed(index);
    }

    /// Marks late members as slow, so that other units are requested instead.
    fn hedge(&mut self) {
        let now = clock::now();
        let later = self.pool.late_at(self.found.level());
        for index in self.plan.mark_late(now, later) {
            self.pool.note(Incident::Hedged);
            if let Some(member) = self.members[index] {
                self.pool.latencies().was_late(member, now);
            }
        }
    }

    /// Reconstructs the wanted units that did not arrive.
    fn reconstruct(&mut self) {
        self.pool.note(Incident::Degraded);
        let (have, missing) = (self.plan.basis(), self.plan.missing());
        if have
            .iter()
            .all(|&index| blank::is_blank(&self.units[index]))
        {
            for index in missing {
                self.units[index] = zeros(self.geometry.unit_len(self.stripe, index) as u64);
                self.plan.received(index);
            }
            return;
        }
        let reconstruction = Coder::new(self.geometry.code())
            .reconstruction(&have, &missing)
            .expect("a basis is k distinct chunks");
        let unit = |&index: &usize| self.in_place(index).unwrap_or(&self.units[index]);
        let units: Vec<&[u8]> = have.iter().map(unit).collect();
        let length = |index: &usize| self.geometry.unit_len(self.stripe, *index);
        let lengths: Vec<usize> = missing.iter().map(length).collect();
        let rebuilt = reconstruction.rebuild(&units, &lengths);
        for (index, unit) in missing.into_iter().zip(rebuilt) {
            self.accept(index, unit.into());
        }
    }
}
