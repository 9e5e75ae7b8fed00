//! Counts the values that were lost together with the previous leader.
//!
//! The previous leader's catalog is not available, so there are two sources. The labels of
//! surviving chunks identify lost keys exactly. Values with no surviving chunk show up only in the
//! key count that this replica last received from the leader. See `docs/reference/metrics.md` for
//! the precision.

use std::collections::BTreeSet;

use infinicache_membership::{label::Kind, recovered_state::RecoveredState};
use infinicache_objects::{Prefix, Role};
use infinicache_wire::MemberId;
use tracing::warn;

use crate::cache::Cache;

/// The possible losses of a takeover. They are counted after the backing store has been read.
#[derive(Debug, Default)]
#[must_use]
pub(crate) struct Losses {
    /// Keys that count as lost unless they have a value by then.
    keys: BTreeSet<Box<[u8]>>,
    /// The number of keys expected without losses. Set only if values may have left no chunk.
    expected: Option<u64>,
    /// True if the pool had members, but the leader had to start empty.
    is_abandoned: bool,
    /// The number of members that did not respond. It exceeds any pool if the leader starts empty.
    pub(super) absent: usize,
}

impl Losses {
    /// Returns the losses of a recovery in which `absent` members did not respond. `keys_before` is
    /// the number of keys that the previous leader last announced.
    pub(super) fn of_recovery(
        state: &RecoveredState<MemberId>,
        absent: usize,
        parity: usize,
        keys_before: Option<u64>,
        now_ms: u64,
    ) -> Self {
        // Every value has more than `parity` holders, so with fewer members absent it leaves a
        // chunk. A lower key count is then due to the previous leader's last deletes.
        let expected = keys_before.filter(|_| absent > parity);
        Self {
            keys: state.endangered_keys(absent, now_ms),
            expected: expected.map(|keys| keys.saturating_sub(state.expired(now_ms) as u64)),
            is_abandoned: false,
            absent,
        }
    }

    /// Returns the losses of a leader that starts empty. `remains` is the data it found but cannot
    /// trust.
    pub(super) fn of_empty_start(
        remains: RecoveredState<MemberId>,
        keys_before: Option<u64>,
        now_ms: u64,
    ) -> Self {
        let all = usize::from(u16::MAX);
        let mut losses = Self::of_recovery(&remains, all, 0, keys_before, now_ms);
        let complete = remains.recovered.into_iter();
        let complete = complete.filter(|it| it.kind != Kind::Internal);
        losses.keys.extend(complete.map(|it| it.key));
        losses.is_abandoned = true;
        losses
    }

    /// Counts the values that are missing from the catalog, and updates the metrics.
    pub(crate) fn count(self, cache: &Cache) {
        // A backlog counts its own writes.
        let (writes, named): (Vec<_>, Vec<_>) = self
            .keys
            .iter()
            .filter(|key| cache.objects.stored(key).is_none())
            .partition(|key| matches!(cache.objects.classify(key).role, Role::Journal(_)));
        let all = cache.objects.catalog().tally(&Prefix::default());
        let keys = all.keys_with_hidden();
        let missing = self.expected.map(|it| it.saturating_sub(keys));
        let lost = missing.unwrap_or(0).max(named.len() as u64);
        // It is not a loss if the members are known to have been empty.
        let restarted_empty =
            self.is_abandoned && (lost > 0 || !writes.is_empty() || missing.is_none());
        cache.objects.count_lost(lost);
        cache
            .features
            .recovery
            .lost_in_takeover(lost, restarted_empty);
        if restarted_empty {
            cache.features.write_back.set_restarted_empty();
        }
        if lost > 0 || restarted_empty {
            warn!(
                event = "takeover_losses",
                lost, restarted_empty, "nodes were lost together with the previous leader"
            );
        }
    }
}
