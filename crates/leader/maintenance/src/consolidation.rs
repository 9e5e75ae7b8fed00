//! Decides when the pool needs fewer nodes than are awake. This is a pure state machine.
//!
//! Writes wake more nodes when usage reaches a high watermark. Conversely, when all data would fit
//! on one node fewer without exceeding a low watermark, and that has been true for some time, the
//! least used node becomes *surplus*: it gets no new chunks, its chunks move to the other nodes,
//! and the platform can then stop it.
//!
//! Nodes are released one at a time, with no pause in between, and never below the number that the
//! widest object needs. Nothing happens between the two watermarks, so the pool does not oscillate.

use std::{
    cmp::Reverse,
    time::{Duration, Instant},
};

use infinicache_objects::HostCounts;
use infinicache_pool::HostId;
use infinicache_wire::MemberId;

/// The conditions under which the pool scales down.
#[derive(Clone, Copy, Debug)]
pub struct ScaleDownPolicy {
    /// The maximum usage of the remaining nodes, in percent. 0 disables scale-down.
    pub low_percent: u64,
    /// How long usage must stay that low before a node is released.
    pub delay: Duration,
    /// How long emptying a surplus node may take.
    pub drain_timeout: Duration,
}

/// The usage of a node that is awake and usable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NodeUsage {
    pub(crate) member: MemberId,
    pub(crate) host: Option<HostId>,
    /// Bytes placed on the node.
    pub used: u64,
    /// Bytes that can be placed on the node in total.
    pub(crate) capacity: u64,
    pub(crate) surplus: bool,
}

/// The action to take after an observation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Nothing,
    /// Mark the member as surplus and move its chunks.
    Release(MemberId),
    /// Put a surplus member back into use, because it was not emptied in time.
    Keep(MemberId),
}

/// The scale-down state of one node class.
#[derive(Debug, Default)]
pub(crate) struct Consolidation {
    low_since: Option<Instant>,
    releasing: Option<(MemberId, Instant)>,
    /// Nodes in use at the last observation.
    in_use: usize,
}

impl Consolidation {
    /// Decides what to do with the nodes that are awake. At least `floor` of them must remain.
    pub(crate) fn observe(
        &mut self,
        now: Instant,
        policy: &ScaleDownPolicy,
        awake: &[NodeUsage],
        floor: usize,
    ) -> Decision {
        if let Some((member, since)) = self.releasing {
            let surplus = awake.iter().find(|it| it.member == member && it.surplus);
            match surplus {
                Some(it) if it.used == 0 => self.releasing = None,
                // The member has left, or a write needs it again.
                None => self.reset(),
                Some(_) if now >= since + policy.drain_timeout => {
                    self.reset();
                    return Decision::Keep(member);
                }
                Some(_) => return Decision::Nothing,
            }
        }
        // An empty node goes to sleep by itself.
        let staying = awake.iter().filter(|it| !it.surplus && it.used > 0);
        let staying: Vec<&NodeUsage> = staying.collect();
        let has_grown = staying.len() > std::mem::replace(&mut self.in_use, staying.len());
        // Only the host with the most nodes can give one up without crowding chunks on the others.
        let hosts: HostCounts = staying.iter().map(|it| it.host).collect();
        let order = |it: &&&NodeUsage| (Reverse(hosts.on(it.host)), it.used, it.member);
        let Some(least) = staying.iter().min_by_key(order) else {
            self.low_since = None;
            return Decision::Nothing;
        };
        let used: u64 = awake.iter().map(|it| it.used).sum();
        let others = staying.iter().filter(|it| it.member != least.member);
        let left: u64 = others.map(|it| it.capacity).sum();
        if used > left / 100 * policy.low_percent {
            self.low_since = None;
            return Decision::Nothing;
        }
        // The delay also runs at the floor, so nodes are released as soon as the code narrows.
        let since = self.low_since.filter(|_| !has_grown).unwrap_or(now);
        self.low_since = Some(since);
        if now < since + policy.delay || staying.len() <= floor {
            return Decision::Nothing;
        }
        self.releasing = Some((least.member, now));
        Decision::Release(least.member)
    }

    /// Returns whether scale-down is disabled, or there are too few nodes to release one.
    pub(crate) fn can_skip(policy: &ScaleDownPolicy, awake: &[NodeUsage]) -> bool {
        policy.low_percent == 0 || awake.len() < 2
    }

    /// Abandons the current release and restarts the delay.
    fn reset(&mut self) {
        self.releasing = None;
        self.low_since = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLICY: ScaleDownPolicy = ScaleDownPolicy {
        low_percent: 50,
        delay: Duration::from_secs(60),
        drain_timeout: Duration::from_secs(300),
    };

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// Returns nodes with a capacity of 1000 bytes and the given usage.
    fn nodes(used: &[u64]) -> Vec<NodeUsage> {
        let node = |(number, &used)| NodeUsage {
            member: MemberId(number),
            host: None,
            used,
            capacity: 1000,
            surplus: false,
        };
        (0..).zip(used).map(node).collect()
    }

    /// Observes the same nodes before and after the scale-down delay.
    fn observe_after_delay(
        nodes: &[NodeUsage],
        floor: usize,
    ) -> (Consolidation, Instant, Decision) {
        let (mut pool, start) = (Consolidation::default(), Instant::now());
        let first = pool.observe(start, &POLICY, nodes, floor);
        assert_eq!(first, Decision::Nothing);
        let now = start + POLICY.delay;
        let decision = pool.observe(now, &POLICY, nodes, floor);
        (pool, now, decision)
    }

    #[test]
    fn least_used_node_is_released_after_the_delay() {
        let nodes = nodes(&[400, 300, 350]);
        let (mut pool, start) = (Consolidation::default(), Instant::now());
        assert_eq!(pool.observe(start, &POLICY, &nodes, 2), Decision::Nothing);
        let early = start + POLICY.delay - seconds(1);
        assert_eq!(pool.observe(early, &POLICY, &nodes, 2), Decision::Nothing);
        let (_, _, decision) = observe_after_delay(&nodes[..2], 1);
        assert_eq!(
            decision,
            Decision::Nothing,
            "700 bytes exceed 50% of the remaining node"
        );
        let lighter = self::nodes(&[200, 150, 350]);
        let (_, _, decision) = observe_after_delay(&lighter, 2);
        assert_eq!(decision, Decision::Release(MemberId(1)));
    }

    #[test]
    fn usage_spike_restarts_the_delay() {
        let (low, high) = (nodes(&[100, 100, 100]), nodes(&[900, 900, 900]));
        let (mut pool, start) = (Consolidation::default(), Instant::now());
        pool.observe(start, &POLICY, &low, 1);
        pool.observe(start + seconds(59), &POLICY, &high, 1);
        let again = start + seconds(60);
        assert_eq!(pool.observe(again, &POLICY, &low, 1), Decision::Nothing);
        let late = again + seconds(59);
        assert_eq!(pool.observe(late, &POLICY, &low, 1), Decision::Nothing);
        let due = again + seconds(60);
        let decision = pool.observe(due, &POLICY, &low, 1);
        assert_eq!(decision, Decision::Release(MemberId(0)));
    }

    #[test]
    fn keeps_enough_nodes_for_the_widest_object() {
        let (_, _, decision) = observe_after_delay(&nodes(&[1, 1, 1]), 3);
        assert_eq!(decision, Decision::Nothing);
        let (_, _, decision) = observe_after_delay(&nodes(&[1, 1, 1, 1]), 3);
        assert_eq!(decision, Decision::Release(MemberId(0)));
    }

    #[test]
    fn one_node_is_released_at_a_time() {
        let mut nodes = nodes(&[100, 50, 100, 100]);
        let (mut pool, now, decision) = observe_after_delay(&nodes, 1);
        assert_eq!(decision, Decision::Release(MemberId(1)));
        nodes[1].surplus = true;
        let later = now + seconds(100);
        assert_eq!(pool.observe(later, &POLICY, &nodes, 1), Decision::Nothing);
        nodes[1].used = 0;
        let decision = pool.observe(later, &POLICY, &nodes, 1);
        assert_eq!(decision, Decision::Release(MemberId(0)));
    }

    #[test]
    fn nodes_are_released_as_soon_as_the_floor_drops() {
        let nodes = nodes(&[100, 50, 100, 0]);
        let (mut pool, now, decision) = observe_after_delay(&nodes, 3);
        assert_eq!(decision, Decision::Nothing);
        let decision = pool.observe(now, &POLICY, &nodes, 2);
        assert_eq!(decision, Decision::Release(MemberId(1)));
    }

    #[test]
    fn newly_used_node_restarts_the_delay() {
        let (mut pool, now, _) = observe_after_delay(&nodes(&[100, 100, 100]), 3);
        let grown = nodes(&[100, 100, 100, 1]);
        assert_eq!(pool.observe(now, &POLICY, &grown, 3), Decision::Nothing);
    }

    #[test]
    fn surplus_node_is_kept_after_drain_timeout() {
        let mut nodes = nodes(&[100, 50, 100]);
        let (mut pool, now, decision) = observe_after_delay(&nodes, 1);
        assert_eq!(decision, Decision::Release(MemberId(1)));
        nodes[1].surplus = true;
        let late = now + POLICY.drain_timeout;
        let decision = pool.observe(late, &POLICY, &nodes, 1);
        assert_eq!(decision, Decision::Keep(MemberId(1)));
        nodes[1].surplus = false;
        let soon = late + seconds(1);
        assert_eq!(pool.observe(soon, &POLICY, &nodes, 1), Decision::Nothing);
    }

    #[test]
    fn surplus_node_reclaimed_by_a_write_is_in_use() {
        let mut nodes = nodes(&[100, 50, 100]);
        let (mut pool, now, _) = observe_after_delay(&nodes, 1);
        nodes[1].used = 500;
        let decision = pool.observe(now, &POLICY, &nodes, 1);
        assert_eq!(decision, Decision::Nothing);
        let due = now + POLICY.delay;
        let decision = pool.observe(due, &POLICY, &nodes, 1);
        assert_eq!(decision, Decision::Release(MemberId(0)));
    }

    #[test]
    fn scale_down_does_not_trigger_scale_up() {
        // After a release the others are at most half full, far below the wake threshold.
        for used in (0..1000).step_by(50) {
            let nodes = nodes(&[used; 5]);
            if let (_, _, Decision::Release(_)) = observe_after_delay(&nodes, 1) {
                assert!(used * 5 <= 4 * 1000 / 2, "{used}");
            }
        }
    }

    #[test]
    fn zero_percent_disables_scale_down() {
        let never = ScaleDownPolicy {
            low_percent: 0,
            ..POLICY
        };
        assert!(Consolidation::can_skip(&never, &nodes(&[1, 1])));
        assert!(!Consolidation::can_skip(&POLICY, &nodes(&[1, 1])));
    }

    #[test]
    fn node_is_released_from_the_host_with_the_most() {
        let mut nodes = nodes(&[10, 20, 40, 30]);
        for (node, host) in nodes.iter_mut().zip(["a", "b", "c", "c"]) {
            node.host = HostId::of(host);
        }
        let (_, _, decision) = observe_after_delay(&nodes, 3);
        assert_eq!(decision, Decision::Release(MemberId(3)));
    }
}
