//! Counts the values that were lost together with the previous leader.
//!
//! Its catalog is gone, so there are two sources. The labels of surviving chunks name keys exactly.
//! Values of which no chunk survived show only in the number of keys that this replica last heard
//! from the leader. See `docs/reference/metrics.md` for the precision.

use std::collections::BTreeSet;

use infinicache_membership::{label::Kind, recovered_state::RecoveredState};
use infinicache_wire::MemberId;
use tracing::warn;

use crate::{cache::Cache, keys::tenant::Prefix};

/// What a takeover may have lost. It is counted once the backing store has been read.
#[derive(Debug, Default)]
#[must_use]
pub(crate) struct Losses {
    /// Keys that are lost unless they have a value by then.
    keys: BTreeSet<Box<[u8]>>,
    /// How many keys there would be without a loss, if values may have vanished without a trace.
    expected: Option<u64>,
    /// Whether the pool had members, and none of them could be believed.
    is_abandoned: bool,
}

impl Losses {
    /// Returns the losses of a recovery in which `absent` members were not heard. `keys_before` is
    /// the number of keys that the previous leader last announced.
    pub(super) fn of_recovery(
        state: &RecoveredState<MemberId>,
        absent: usize,
        parity: usize,
        keys_before: Option<u64>,
        now_ms: u64,
    ) -> Self {
        // Each value has more holders than the parity. Within that, a lower number of keys comes
        // from the last deletes of the previous leader.
        let expected = keys_before.filter(|_| absent > parity);
        Self {
            keys: state.endangered_keys(absent, now_ms),
            expected: expected.map(|keys| keys.saturating_sub(state.expired(now_ms) as u64)),
            is_abandoned: false,
        }
    }

    /// Returns the losses of a leader that starts empty. `remains` is what it found and cannot use.
    pub(super) fn of_empty_start(
        remains: RecoveredState<MemberId>,
        keys_before: Option<u64>,
        now_ms: u64,
    ) -> Self {
        let all = usize::from(u16::MAX);
        let mut losses = Self::of_recovery(&remains, all, 0, keys_before, now_ms);
        let whole = remains.recovered.into_iter();
        let whole = whole.filter(|it| it.kind != Kind::Internal);
        losses.keys.extend(whole.map(|it| it.key));
        losses.is_abandoned = true;
        losses
    }

    /// Adds what the catalog lacks to the metrics.
    pub(crate) fn count(self, cache: &Cache) {
        let catalog = &cache.metadata().catalog;
        let named = self.keys.iter().filter(|key| catalog.peek(key).is_none());
        let keys = catalog.tally(&Prefix::default()).keys();
        let missing = self.expected.map(|it| it.saturating_sub(keys));
        let lost = missing.unwrap_or(0).max(named.count() as u64);
        // Members that are known to have held nothing are no loss.
        let restarted_empty = self.is_abandoned && (lost > 0 || missing.is_none());
        cache.metrics().lost_in_takeover(lost, restarted_empty);
        if lost > 0 || restarted_empty {
            warn!(
                event = "takeover_losses",
                lost, restarted_empty, "nodes were lost together with the previous leader"
            );
        }
    }
}
