//! What the leader has learned about one version of an origin's object: its pages, its metadata and its age.

use std::{
    fmt, mem,
    ops::RangeBounds,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use infinicache_host::clock;
use infinicache_wire::{Attributes, contents::FileLabel};
use tokio_util::sync::CancellationToken;

use super::{OriginRecord, check::Check};

impl OriginRecord {
    /// Takes over the pages and fetches of `other`, which described this version before its size was known.
    pub fn take_state_of(&mut self, other: &Self) {
        *self.fetches.get_mut() = mem::take(&mut other.fetches());
        *self.state.get_mut() = mem::take(&mut other.state.lock());
    }

    /// Records that these pages may be in the catalog from now on.
    pub fn add_pages(&self, indexes: impl IntoIterator<Item = u64>) {
        self.state.lock().pages.extend(indexes);
    }

    /// Returns the pages within `range` that may be in the catalog, in order.
    pub fn known_pages(&self, range: impl RangeBounds<u64>) -> Vec<u64> {
        self.state.lock().pages.range(range).copied().collect()
    }

    /// Returns the number of all such pages.
    pub fn known_page_count(&self) -> usize {
        self.state.lock().pages.len()
    }

    /// Returns the attributes that clients see, or `None` if no head of this version was recovered.
    pub fn attributes(&self) -> Option<Attributes> {
        self.state.lock().attributes.clone()
    }

    /// Sets the attributes that each new head gets.
    pub fn set_attributes(&self, attributes: Option<Attributes>) {
        self.state.lock().attributes = attributes;
    }

    /// Returns when the head expires or has expired, in Unix milliseconds.
    pub fn expires_at(&self) -> Option<u64> {
        self.state.lock().expires_at
    }

    /// Returns how long ago the head expired. That is zero until it does.
    pub fn expired_for(&self, now_ms: u64) -> Duration {
        Duration::from_millis(now_ms.saturating_sub(self.expires_at().unwrap_or(u64::MAX)))
    }

    /// Changes the time of expiry, without a statement about the origin.
    pub fn set_expiry(&self, at_ms: Option<u64>) {
        self.state.lock().expires_at = at_ms;
    }

    /// Records that this version has a head, which expires at `at_ms`.
    pub fn renew(&self, at_ms: Option<u64>) {
        let mut state = self.state.lock();
        state.expires_at = at_ms;
        state.is_confirmed = true;
    }

    /// Ends the time to live, because the origin may no longer have this version.
    pub fn withdraw(&self, now_ms: u64) {
        let mut state = self.state.lock();
        state.expires_at = Some(now_ms);
        state.is_confirmed = false;
    }

    /// Returns whether this leader has had a head for it since it was last withdrawn. Only then may it be served in an
    /// outage of the origin.
    pub fn is_confirmed(&self) -> bool {
        self.state.lock().is_confirmed
    }

    /// Returns when the last request began whose response showed that the origin has this version.
    pub fn confirmed_at(&self) -> Option<Instant> {
        self.state.lock().confirmed_at
    }

    /// Records that a request for this object, which began at `at`, found this version.
    pub fn confirm(&self, at: Instant) {
        let mut state = self.state.lock();
        state.confirmed_at = state.confirmed_at.max(Some(at));
        state.described_second =
            clock::unix_seconds().saturating_sub((clock::now() - at).as_secs());
    }

    /// Records whether a listing that began at `at` has this version. Returns whether that is the newest confirmation.
    pub fn record_listing(&self, at: Instant, is_listed: bool) -> bool {
        let mut state = self.state.lock();
        let is_newer = state.confirmed_at < Some(at);
        if is_newer && is_listed {
            state.confirmed_at = Some(at);
        }
        state.is_unlisted |= is_newer && !is_listed;
        is_newer && is_listed
    }

    /// Returns whether listings agree with the attributes, and those were seen at or after this Unix time.
    pub fn is_listable_since(&self, second: u64) -> bool {
        let state = self.state.lock();
        state.described_second >= second && !state.is_unlisted
    }

    /// Returns the last check if it began at a time that `is_recent`, or else a new one, which the caller must run.
    /// The flag is true for a new one.
    pub fn join_check(&self, is_recent: impl Fn(Instant) -> bool) -> (Arc<Check>, bool) {
        let mut state = self.state.lock();
        if let Some(check) = state.check.as_ref().filter(|check| is_recent(check.began)) {
            return (check.clone(), false);
        }
        let check = Arc::new(Check {
            began: clock::now(),
            ended: CancellationToken::new(),
            is_current: OnceLock::new(),
        });
        (state.check.insert(check).clone(), true)
    }

    /// Claims the right to write the head to the nodes. Returns `false` if a task is doing that.
    pub fn begin_storing_head(&self) -> bool {
        !mem::replace(&mut self.state.lock().is_storing_head, true)
    }

    /// Ends that claim.
    pub fn end_storing_head(&self) {
        self.state.lock().is_storing_head = false;
    }

    /// Returns the group of objects that its readers have named.
    pub fn group(&self) -> Option<u64> {
        self.state.lock().group
    }

    /// Records the group that a reader has named.
    pub fn set_group(&self, group: u64) {
        self.state.lock().group = Some(group);
    }

    /// Returns the name that its last reader has given it, if it is a mirrored file.
    pub fn label(&self) -> Option<FileLabel> {
        self.state.lock().label.as_deref().cloned()
    }

    /// Names a mirrored file.
    pub fn set_label(&self, label: &FileLabel) {
        let mut state = self.state.lock();
        if state.label.as_deref() == Some(label) {
            return;
        }
        let mut label = Box::new(label.clone());
        // A hub also serves its files as blobs, which have no path.
        if let Some(known) = state.label.take().filter(|_| label.path.is_empty()) {
            label.path = known.path;
        }
        state.label = Some(label);
    }

    /// Keeps the sizes of its `model`'s files in memory for as long as this record exists.
    pub fn keep_model(&self, model: Arc<dyn fmt::Debug + Send + Sync>) {
        self.state.lock().model = Some(model);
    }
}
