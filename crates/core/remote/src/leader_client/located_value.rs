//! The location of a value, with its routes and its read lease.

use std::{
    fmt::Debug,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::SystemTime,
};

use infinicache_engine::Holders;
use infinicache_erasure::{Code, Geometry};
use infinicache_wire::{MemberId, WriteId, control::Located, pages::Record};

use crate::{
    direct::{EarlyReads, Registration},
    known_extents::KnownExtents,
    local_leader::LocalValue,
};

/// A located value. Its read lease, if any, is released when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct LocatedValue {
    pub(super) inner: Arc<LocatedInner>,
    pub(super) _early: Option<Arc<EarlyReads>>,
    /// The guard of the read lease.
    pub(super) lease: Option<Arc<dyn Debug + Send + Sync>>,
    /// See [`Holders::may_be_freed`].
    pub(super) may_be_freed: bool,
}

#[derive(Debug)]
pub(super) struct LocatedInner {
    pub(super) located: Located,
    /// The expiry time on the local clock.
    pub(super) expires_at: Option<SystemTime>,
    pub(super) geometry: Geometry,
    /// For each chunk, true if it turned out to be missing or corrupt.
    pub(super) is_lost: Vec<AtomicBool>,
    pub(super) routes: Option<Arc<Registration>>,
    pub(super) extents: Option<KnownExtents>,
    /// The way to the bytes, if the leader in this process has found them. There are no routes then.
    pub(super) local: Option<Arc<dyn LocalValue>>,
}

impl LocatedValue {
    /// Returns this value, keeping the units that have already been requested for it.
    pub(crate) fn with_early_reads(mut self, early: Option<EarlyReads>) -> Self {
        self._early = early.map(Arc::new);
        self
    }

    /// Returns this value for the first attempt of a read that can locate it again. Without a read lease, a missing chunk
    /// then suggests that the value has been replaced. In later attempts, the leader has confirmed that it has not.
    pub(crate) fn for_first_attempt(mut self) -> Self {
        self.may_be_freed = !self.has_read_lease();
        self
    }

    /// Returns a clone that keeps no units in memory.
    pub(crate) fn without_early_reads(&self) -> Self {
        self.clone().with_early_reads(None)
    }

    /// Returns this value with a record that has no extents, so that the leader reads it and relays the bytes.
    pub(crate) fn relayed(self) -> Self {
        let located = self.located();
        let record = Record::of_value(located.version, located.size);
        let inner = LocatedInner {
            located: Located {
                record: Some(Box::new(record)),
                ..located.clone()
            },
            is_lost: located
                .members
                .iter()
                .map(|_| AtomicBool::new(false))
                .collect(),
            routes: None,
            extents: None,
            local: None,
            ..*self.inner
        };
        Self {
            inner: Arc::new(inner),
            ..self
        }
    }

    pub(crate) fn local_value(&self) -> Option<&Arc<dyn LocalValue>> {
        self.inner.local.as_ref()
    }

    pub(crate) fn has_read_lease(&self) -> bool {
        self.lease.is_some()
    }

    /// Returns whether this tells where all of `range` is, and no read has found that outdated.
    pub(crate) fn covers(&self, range: &Range<u64>) -> bool {
        if self.located().record.is_some() {
            return self.extents().is_some_and(|it| it.covers(range));
        }
        !self.inner.is_lost.iter().any(|it| it.load(Relaxed))
    }

    /// Returns the end of the consecutive extents from `offset` on whose locations are known.
    pub fn located_until(&self, offset: u64) -> u64 {
        // The leader describes an object's only extent in its place.
        if self.located().record.is_none() {
            return offset.max(self.located().size);
        }
        self.extents()
            .map_or(offset, |known| known.located_until(offset..u64::MAX))
    }

    /// Returns the write and the stripe that have the byte at `offset`, if they are known.
    pub(crate) fn stripe_at(&self, offset: u64) -> Option<(WriteId, u32)> {
        let stripe = |located: &Located, offset: u64| {
            let code = Code::new(located.data.into(), located.parity.into()).ok()?;
            let length = Geometry::new(located.size, code).stripe() as u64;
            Some((located.write, offset.checked_div(length)?.try_into().ok()?))
        };
        match self.extents() {
            Some(extents) => extents.find(offset, |it, _| {
                stripe(&it.located, it.skip + offset - it.range.start)
            })?,
            None => stripe(self.located(), offset),
        }
    }

    /// Returns the proxy's reply, without the lease, the routes and the extents.
    pub fn located(&self) -> &Located {
        &self.inner.located
    }

    /// Returns the guard that keeps the value's routes, unless direct links are disabled.
    pub(crate) fn routes(&self) -> Option<&Arc<Registration>> {
        self.inner.routes.as_ref()
    }

    /// Returns the extents that the reads of this value share, if the leader locates them in batches.
    pub(crate) fn extents(&self) -> Option<&KnownExtents> {
        self.inner.extents.as_ref()
    }

    /// Returns when the value expires, if it has an expiry.
    pub fn expires_at(&self) -> Option<SystemTime> {
        self.inner.expires_at
    }
}

impl Holders for LocatedValue {
    fn write(&self) -> WriteId {
        self.inner.located.write
    }

    fn geometry(&self) -> Geometry {
        self.inner.geometry
    }

    fn level(&self) -> u8 {
        self.inner.located.level
    }

    fn holder(&self, index: usize) -> Option<MemberId> {
        let member = *self.inner.located.members.get(index)?;
        member.filter(|_| !self.inner.is_lost[index].load(Relaxed))
    }

    fn may_be_freed(&self) -> bool {
        self.may_be_freed
    }

    fn give_up(&self, index: usize, _member: MemberId) {
        self.inner.is_lost[index].store(true, Relaxed);
    }
}
