//! Caches the pool's status on the client, and proposes members for new values.
//!
//! The status is refreshed in the background when it is used, never on a timer. A slightly stale
//! status is harmless, because the proxy corrects invalid proposals.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use infinicache_engine::placement::{Candidate, place};
use infinicache_erasure::{Code, UNIT_MIN};
use infinicache_wire::{
    MemberId,
    control::{NodeState, NodeStatus, PoolStatus},
};
use parking_lot::Mutex;

/// The age at which the status is refreshed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3);

/// The age at which a status that is known to be stale is refreshed.
const STALE_REFRESH_INTERVAL: Duration = Duration::from_millis(500);

/// The age at which the status is no longer used.
const MAX_AGE: Duration = Duration::from_secs(30);

/// The cached status of one pool.
#[derive(Debug, Default)]
pub(crate) struct StatusCache(Mutex<CachedStatus>);

#[derive(Debug, Default)]
struct CachedStatus {
    view: Option<(Arc<PoolStatus>, Instant)>,
    /// The time of the last fetch attempt.
    tried: Option<Instant>,
    fetching: bool,
    is_stale: bool,
}

impl StatusCache {
    /// Returns the cached status unless it is too old.
    pub(crate) fn current(&self, now: Instant) -> Option<Arc<PoolStatus>> {
        let state = self.0.lock();
        let (view, taken_at) = state.view.as_ref()?;
        (now.saturating_duration_since(*taken_at) < MAX_AGE).then(|| view.clone())
    }

    /// Marks the status as stale, because the proxy's behavior contradicted it.
    pub(crate) fn mark_stale(&self) {
        self.0.lock().is_stale = true;
    }

    /// Returns whether the caller should fetch now. If so, it must call [`StatusCache::fetched`].
    pub(crate) fn must_fetch(&self, now: Instant) -> bool {
        let mut state = self.0.lock();
        let interval = if state.is_stale {
            STALE_REFRESH_INTERVAL
        } else {
            REFRESH_INTERVAL
        };
        let recently = |tried: Instant| now.saturating_duration_since(tried) < interval;
        if state.fetching || state.tried.is_some_and(recently) {
            return false;
        }
        state.fetching = true;
        state.tried = Some(now);
        true
    }

    /// Stores a fetched status. `None` means that the fetch failed, and keeps the previous one.
    pub(crate) fn fetched(&self, view: Option<Arc<PoolStatus>>, now: Instant) {
        let mut state = self.0.lock();
        state.fetching = false;
        if let Some(view) = view {
            state.is_stale = false;
            state.tried = Some(now);
            state.view = Some((view, now));
        }
    }
}

/// Returns the members to propose for a value of `size` bytes. The result is empty if nodes must be
/// woken, which leaves the choice to the proxy.
pub(crate) fn propose(
    view: &PoolStatus,
    size: Option<u64>,
    seed: u64,
    is_slow: impl Fn(MemberId) -> bool,
) -> Vec<MemberId> {
    let in_memory = || view.nodes.iter().filter(|node| node.class.is_memory());
    let usable = in_memory()
        .filter(|node| node.state != NodeState::Draining)
        .count();
    let pool_code = Code::new(view.data.into(), view.parity.into()).ok();
    let Some(code) = pool_code.and_then(|code| code.for_size(size, UNIT_MIN).for_nodes(usable))
    else {
        return Vec::new();
    };
    let active = in_memory().filter(|node| node.state == NodeState::Active);
    let (members, candidates): (Vec<MemberId>, Vec<Candidate>) = active
        .filter_map(|node| Some((node.member?, node)))
        .map(|(member, node)| (member, candidate(node, is_slow(member))))
        .unzip();
    let placed = place(&candidates, &[], code.width(), code.parity(), seed);
    placed
        .into_iter()
        .flatten()
        .map(|index| members[index])
        .collect()
}

fn candidate(node: &NodeStatus, is_slow: bool) -> Candidate {
    Candidate {
        host: node.host.clone(),
        zone: node.zone.clone(),
        free: node.capacity.saturating_sub(node.used),
        rank: u8::from(node.slow || is_slow),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(states: &[NodeState]) -> PoolStatus {
        let node = |(number, state): (u32, &NodeState)| NodeStatus {
            class: Default::default(),
            name: format!("node-{number}"),
            state: *state,
            member: Some(MemberId(number)),
            instance: None,
            host: String::new(),
            zone: String::new(),
            capacity: 100,
            used: 0,
            chunks: 0,
            max_chunks: None,
            heard_ms: None,
            slow: false,
            resting: false,
            wake_failure: None,
        };
        let nodes = (0..).zip(states).map(node).collect();
        PoolStatus {
            epoch: 1,
            data: 4,
            parity: 2,
            max_object_bytes: 1 << 30,
            nodes,
            proxies: Vec::new(),
        }
    }

    #[test]
    fn status_is_refreshed_sooner_when_stale() {
        let view = StatusCache::default();
        let start = Instant::now();
        assert!(view.must_fetch(start));
        assert!(
            !view.must_fetch(start + REFRESH_INTERVAL),
            "a fetch is in progress"
        );
        view.fetched(Some(Arc::new(self::view(&[]))), start);
        assert!(!view.must_fetch(start + STALE_REFRESH_INTERVAL));
        view.mark_stale();
        assert!(!view.must_fetch(start + STALE_REFRESH_INTERVAL / 2));
        assert!(view.must_fetch(start + STALE_REFRESH_INTERVAL));
        view.fetched(None, start + STALE_REFRESH_INTERVAL);
        assert!(
            view.current(start).is_some(),
            "a failed fetch should keep the previous status"
        );
        assert!(view.current(start + MAX_AGE).is_none());
    }

    #[test]
    fn proposal_is_as_wide_as_the_code() {
        let view = view(&[NodeState::Active; 8]);
        let mut wide = propose(&view, None, 7, |_| false);
        wide.sort_unstable();
        wide.dedup();
        assert_eq!(wide.len(), 6);
        assert_eq!(
            propose(&view, Some(1), 7, |_| false).len(),
            3,
            "small values are replicated"
        );
    }

    #[test]
    fn slow_members_are_proposed_last() {
        let view = view(&[NodeState::Active; 8]);
        let is_slow = |member: MemberId| member.0 >= 6;
        for seed in 0..50 {
            assert!(
                propose(&view, None, seed, is_slow)
                    .iter()
                    .all(|member| member.0 < 6)
            );
        }
    }

    #[test]
    fn no_proposal_when_nodes_must_be_woken() {
        let mut states = [NodeState::Active; 6];
        states[0] = NodeState::Asleep;
        assert_eq!(propose(&view(&states), None, 7, |_| false), []);
        assert_eq!(propose(&view(&states), Some(1), 7, |_| false).len(), 3);
        assert_eq!(propose(&view(&[]), None, 7, |_| false), []);
    }
}
