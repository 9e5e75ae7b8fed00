//! Decides when a transfer starts, and in which process. It uses neither I/O nor a clock.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use infinicache_host::backoff::Backoff;
use infinicache_wire::transfers::{OFFER_TIME, Offer, REPORT_INTERVAL};

use crate::window::Window;

/// With this many workers, the leader leaves the bytes to them. With fewer, its link and memory matter.
const ENOUGH_WORKERS: usize = 3;

/// How long a worker gets no task of a lane after it has failed one. It may lack credentials or a route.
const SUSPENSION: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// The transfers that share one limit. The numbers are the hashes of origins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Between nodes. The callers limit their rate.
    Pool,
    /// Pages or mirrored files from an origin.
    Fetch(u64),
    /// Parts to an origin.
    Flush(u64),
}

/// A running transfer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Slot {
    pub(crate) lane: Lane,
    /// `None` for the leader.
    pub(crate) worker: Option<u64>,
    round: u64,
}

/// The waiting and running transfers. `W` stands for a waiting one.
pub(crate) struct Schedule<W> {
    lanes: BTreeMap<Lane, LaneState<W>>,
    workers: BTreeMap<u64, WorkerState>,
    leader: Usage,
}

struct LaneState<W> {
    window: Window,
    max: usize,
    running: usize,
    in_leader: usize,
    /// Until then only the leader contacts the origin, so that its pause holds for the whole cache.
    paused_until: Option<Instant>,
    waiting: VecDeque<W>,
    waiting_for_leader: VecDeque<W>,
}

#[derive(Default)]
struct WorkerState {
    usage: Usage,
    origins: Vec<u64>,
    /// When its offer expires, unless it is known to be gone.
    until: Option<Instant>,
    /// The backoff of each lane that has failed, and the end of the suspension.
    failures: BTreeMap<Lane, (Backoff, Instant)>,
}

#[derive(Clone, Copy, Default)]
struct Usage {
    running: usize,
    slots: usize,
}

impl Usage {
    fn is_free(self) -> bool {
        self.running < self.slots
    }

    fn per_mille(self) -> usize {
        self.running * 1000 / self.slots.max(1)
    }
}

impl WorkerState {
    fn can_run(&self, lane: Lane, now: Instant) -> bool {
        let has_origin = match lane {
            Lane::Pool => true,
            Lane::Fetch(origin) | Lane::Flush(origin) => self.origins.contains(&origin),
        };
        // After a suspension, one task shows whether it has recovered.
        let is_trusted = self
            .failures
            .get(&lane)
            .is_none_or(|(_, until)| now >= *until && self.usage.running == 0);
        self.until > Some(now) && has_origin && is_trusted
    }
}

impl<W> Schedule<W> {
    pub(crate) fn new(leader_slots: usize) -> Self {
        Self {
            lanes: BTreeMap::new(),
            workers: BTreeMap::new(),
            leader: Usage {
                running: 0,
                slots: leader_slots,
            },
        }
    }

    /// Adds or renews a worker.
    pub(crate) fn offer(&mut self, offer: Offer, now: Instant) {
        self.workers
            .retain(|_, worker| worker.usage.running > 0 || worker.until > Some(now));
        let worker = self.workers.entry(offer.worker).or_default();
        worker.usage.slots = offer.slots.into();
        worker.origins = offer.origins;
        worker.until = Some(now + OFFER_TIME + REPORT_INTERVAL);
    }

    /// Gives a worker no further task until its next offer.
    pub(crate) fn withdraw(&mut self, worker: u64) {
        self.workers
            .entry(worker)
            .and_modify(|worker| worker.until = None);
    }

    pub(crate) fn has_worker(&self, worker: u64) -> bool {
        self.workers.contains_key(&worker)
    }

    /// Returns the number of workers that have an offer open.
    pub(crate) fn workers(&self, now: Instant) -> usize {
        self.workers
            .values()
            .filter(|worker| worker.until > Some(now))
            .count()
    }

    pub(crate) fn window(&self, lane: Lane) -> Option<&Window> {
        Some(&self.lanes.get(&lane)?.window)
    }

    /// Queues a transfer in a lane that may run `max` at once.
    pub(crate) fn push(&mut self, lane: Lane, max: usize, needs_leader: bool, waiter: W) {
        let state = self.lanes.entry(lane).or_insert_with(|| LaneState {
            window: Window::default(),
            max,
            running: 0,
            in_leader: 0,
            paused_until: None,
            waiting: VecDeque::new(),
            waiting_for_leader: VecDeque::new(),
        });
        state.max = max;
        if needs_leader {
            state.waiting_for_leader.push_back(waiter);
        } else {
            state.waiting.push_back(waiter);
        }
    }

    /// Starts the next transfer that may run. Lanes with few running transfers come first.
    pub(crate) fn pop(&mut self, now: Instant) -> Option<(W, Slot)> {
        let ready = self.lanes.iter().filter_map(|(lane, state)| {
            Some((state.running, *lane, self.choose(*lane, state, now)?))
        });
        let (_, lane, worker) = ready.min()?;
        self.usage(worker).running += 1;
        let state = self.lanes.get_mut(&lane)?;
        state.running += 1;
        state.in_leader += usize::from(worker.is_none());
        let waiter = match worker {
            None if !state.waiting_for_leader.is_empty() => state.waiting_for_leader.pop_front(),
            _ => state.waiting.pop_front(),
        };
        let round = state.window.start(state.running);
        Some((
            waiter?,
            Slot {
                lane,
                worker,
                round,
            },
        ))
    }

    /// Returns the [`Slot::worker`] for the next transfer of a lane, if that may start.
    fn choose(&self, lane: Lane, state: &LaneState<W>, now: Instant) -> Option<Option<u64>> {
        if lane != Lane::Pool && state.running >= state.window.limit().min(state.max) {
            return None;
        }
        // An origin that hangs with all slots must stop neither repair nor other origins.
        let is_leader_free = self.leader.is_free() || state.in_leader == 0;
        if is_leader_free && !state.waiting_for_leader.is_empty() {
            return Some(None);
        }
        state.waiting.front()?;
        let is_paused = state.paused_until > Some(now);
        let able = self
            .workers
            .iter()
            .filter(|(_, worker)| !is_paused && worker.can_run(lane, now));
        let shares_work = able.clone().nth(ENOUGH_WORKERS - 1).is_none();
        let free = able.filter(|(_, worker)| worker.usage.is_free());
        match free
            .map(|(id, worker)| (worker.usage.per_mille(), *id))
            .min()
        {
            Some((usage, id))
                if !(shares_work && is_leader_free && self.leader.per_mille() < usage) =>
            {
                Some(Some(id))
            }
            _ => (is_leader_free && (shares_work || state.running == 0)).then_some(None),
        }
    }

    /// Records that the transfer in `slot` has moved `bytes`.
    pub(crate) fn succeed(&mut self, slot: Slot, bytes: u64, elapsed: Duration, now: Instant) {
        if slot.lane != Lane::Pool {
            self.lane(slot)
                .window
                .succeed(slot.round, bytes, elapsed, now);
        }
        if let Some(worker) = slot.worker.and_then(|id| self.workers.get_mut(&id)) {
            worker.failures.remove(&slot.lane);
        }
    }

    /// Suspends the worker of `slot`. Tasks that fail together count once.
    pub(crate) fn fail(&mut self, slot: Slot, now: Instant) {
        if let Some(worker) = slot.worker.and_then(|id| self.workers.get_mut(&id)) {
            let (backoff, until) = worker
                .failures
                .entry(slot.lane)
                .or_insert((SUSPENSION, now));
            if now >= *until {
                *until = now + backoff.next_delay();
            }
        }
    }

    /// Records that the origin of `slot` has throttled or timed out, and has asked for `pause`.
    pub(crate) fn overload(&mut self, slot: Slot, pause: Duration, now: Instant) {
        let state = self.lane(slot);
        state.window.overload(slot.round, now);
        state.paused_until = state.paused_until.max(Some(now + pause));
    }

    pub(crate) fn release(&mut self, slot: Slot) {
        self.usage(slot.worker).running -= 1;
        let state = self.lane(slot);
        state.running -= 1;
        state.in_leader -= usize::from(slot.worker.is_none());
    }

    fn lane(&mut self, slot: Slot) -> &mut LaneState<W> {
        self.lanes
            .get_mut(&slot.lane)
            .expect("lanes are never removed")
    }

    fn usage(&mut self, worker: Option<u64>) -> &mut Usage {
        match worker {
            Some(id) => &mut self.workers.entry(id).or_default().usage,
            None => &mut self.leader,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LANE: Lane = Lane::Fetch(7);

    fn schedule(workers: u64, now: Instant) -> Schedule<()> {
        let mut schedule = Schedule::new(2);
        for worker in 0..workers {
            schedule.offer(
                Offer {
                    worker,
                    slots: 1,
                    origins: vec![7],
                },
                now,
            );
        }
        schedule
    }

    /// Queues ten transfers, and returns the processes of those that start.
    fn start(
        schedule: &mut Schedule<()>,
        lane: Lane,
        max: usize,
        now: Instant,
    ) -> Vec<Option<u64>> {
        (0..10).for_each(|_| schedule.push(lane, max, false, ()));
        std::iter::from_fn(|| Some(schedule.pop(now)?.1.worker)).collect()
    }

    #[test]
    fn leader_moves_bytes_only_with_few_able_workers() {
        let now = Instant::now();
        assert_eq!(
            start(&mut schedule(1, now), LANE, 9, now),
            [Some(0), None, None]
        );
        assert_eq!(
            start(&mut schedule(3, now), LANE, 9, now),
            [Some(0), Some(1), Some(2)]
        );
        assert_eq!(
            start(&mut schedule(3, now), Lane::Fetch(8), 9, now),
            [None, None]
        );
        assert_eq!(
            start(&mut schedule(3, now), LANE, 9, now + 2 * OFFER_TIME),
            [None, None]
        );
    }

    #[test]
    fn limit_holds_for_all_workers_together() {
        let now = Instant::now();
        assert_eq!(start(&mut schedule(9, now), LANE, 2, now).len(), 2);
    }

    #[test]
    fn hung_origin_does_not_stop_repair() {
        let now = Instant::now();
        let mut schedule = schedule(1, now);
        start(&mut schedule, LANE, 9, now);
        assert_eq!(start(&mut schedule, Lane::Pool, 9, now), [None]);
    }

    #[test]
    fn pause_and_failure_keep_tasks_from_workers() {
        let now = Instant::now();
        for is_pause in [false, true] {
            let mut schedule = schedule(1, now);
            schedule.push(LANE, 9, false, ());
            let ((), slot) = schedule.pop(now).unwrap();
            if is_pause {
                schedule.overload(slot, OFFER_TIME, now);
            } else {
                schedule.fail(slot, now);
            }
            schedule.release(slot);
            assert_eq!(start(&mut schedule, LANE, 1, now), [None]);
        }
    }
}
