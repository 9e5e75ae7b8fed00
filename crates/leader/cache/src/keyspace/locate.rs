//! Tells smart clients and fronts where the chunks of a value are.

use std::ops::Range;

use bytes::Bytes;
use infinicache_engine::{Error, Holders};
use infinicache_objects::{Database, Layout, ObjectRef, OriginRecord, Role};
use infinicache_parking::parked_record;
use infinicache_read_through::{Counting, implied_attributes};
use infinicache_wire::{
    control::Located,
    front::ValueReference,
    pages::{Offsets, PagedReference, Wanted},
    s3_direct::is_long_read,
    token::Permission,
};
use infinicache_write_back::value_key;

use super::{Keyspace, connection_resources::ConnectionResources};

/// A front gets no reference to pages for a reply of up to this many bytes. It buffers such a reply,
/// so a failover cannot cut it.
const MAX_BUFFERED_REPLY_BYTES: u64 = 128 << 10;

/// The location of a value's chunks.
pub struct Location {
    /// The members that hold the value, and how to read it.
    pub located: Located,
    /// The expiry time in Unix milliseconds, if there is one.
    pub expires_at: Option<u64>,
}

/// A value, with the object that a reader asks the nodes for.
pub(super) struct Readable<'a> {
    value: &'a ObjectRef,
    /// `Some` if the value is an origin's object.
    record: Option<&'a OriginRecord>,
    /// The page that has all bytes of that object.
    page: Option<ObjectRef>,
}

impl<'a> Readable<'a> {
    /// Describes `value`. If it is an origin's object, `only_page` returns the page that has all of its bytes.
    fn new(
        value: &'a ObjectRef,
        only_page: impl FnOnce(&OriginRecord) -> Option<ObjectRef>,
    ) -> Self {
        let record = value.origin_record().map(|record| &**record);
        Self {
            value,
            record,
            page: record.and_then(only_page),
        }
    }

    /// Returns the only page, or else the value.
    pub(super) fn holder(&self) -> &ObjectRef {
        self.page.as_ref().unwrap_or(self.value)
    }

    /// Returns whether a read of all bytes is one exchange with the nodes.
    pub(super) fn is_one_stripe(&self) -> bool {
        let holder = self.holder();
        matches!(holder.layout(), Layout::Whole)
            && holder.geometry().stripes() <= 1
            && holder.size() == self.value.size()
    }
}

impl Keyspace {
    /// Finds the object to read for `value`. Counts an access of its only page.
    pub(super) fn readable<'a>(&self, value: &'a ObjectRef) -> Readable<'a> {
        Readable::new(value, |record| self.features.read_through.only_page(record))
    }

    /// Like [`Self::readable`], but counts no access if `offsets` select nothing. The checks of a pin must not keep its
    /// small files in memory.
    pub(super) fn readable_for<'a>(&self, value: &'a ObjectRef, offsets: Offsets) -> Readable<'a> {
        if offsets != Offsets::NONE {
            return self.readable(value);
        }
        let mut readable = self.peek_readable(value);
        readable.page.take_if(|page| page.residence.is_parked());
        readable
    }

    /// Like [`Self::readable`], but counts no access.
    pub(super) fn peek_readable<'a>(&self, value: &'a ObjectRef) -> Readable<'a> {
        Readable::new(value, |origin| {
            (origin.record.pages() == 1).then(|| self.objects.peek(&origin.page_key(0)))?
        })
    }

    /// Locates a value without restoring it, taking a lease or counting an access.
    pub async fn peek_location(&self, key: &[u8]) -> Result<Option<Location>, Error> {
        let key = self.keys.encode(key);
        let found = self.features.write_back.peek_written(&key);
        // A client whose commit was interrupted by a failover takes this reply for the acknowledgement. The previous leader
        // may not have deleted the value that the commit replaced.
        let is_as_recovered = |ObjectRef(object): &ObjectRef| {
            object.write().epoch < self.objects.epoch() && !object.residence.is_parked()
        };
        if found.as_ref().is_some_and(is_as_recovered) {
            self.objects.until_cleared(&key).await?;
        } else {
            self.objects.until_logged(&key).await?;
        }
        Ok(found.map(|found| self.location(&self.peek_readable(&found), None, false)))
    }

    /// Locates a value. Unless the caller can read what it `wanted` page by page, the value is first
    /// brought onto the nodes. `owned` gets the read lease, and `holder` may get a key lease.
    pub async fn locate(
        &self,
        owned: &mut ConnectionResources,
        key: &[u8],
        direct: bool,
        wanted: Option<Wanted>,
        holder: Option<u64>,
    ) -> Result<Option<Location>, Error> {
        let request = holder.map(|it| self.key_leases().request(it));
        let key = &*self.encode_in(wanted.and_then(|it| it.database), key)?;
        let offsets = wanted.map_or(Offsets::ALL, |it| it.offsets);
        let resolving = self.resolve(key, self.objects.find(key), offsets);
        let mut found = resolving.await?;
        if wanted.is_none()
            && let Some(ObjectRef(head)) = &found
            && head.extents().is_some()
        {
            if matches!(head.role(), Role::Journal(_)) {
                let text = "this client is too old to read the object before it is flushed";
                return Err(Error::Unreachable(text.into()));
            }
            found = self
                .objects
                .merge_extents(&Bytes::copy_from_slice(key))
                .await?;
        }
        let size = found.as_ref().map_or(0, ObjectRef::size);
        let Range { start, end } = offsets.range(size);
        let counting = match wanted {
            Some(wanted) if wanted.reports && is_long_read(size, end - start) => {
                Counting::OnDelivery
            }
            _ => Counting::AtLookup,
        };
        let is_hit = self.count_lookup(key, found.as_ref(), offsets, counting);
        let page = found
            .as_ref()
            .and_then(|found| self.readable_for(found, offsets).page);
        if wanted.is_none()
            && page.is_none()
            && let Some(elsewhere) = found.take()
        {
            found = self.features.read_through.on_nodes(elsewhere).await?;
        }
        self.features.traffic.read(found.is_some() && is_hit);
        let Some(found) = found else {
            return Ok(None);
        };
        // A single-stripe value needs no lease: if it is replaced, the client simply reads again.
        let readable = Readable::new(&found, |_| page);
        let leased = readable.holder();
        let range = offsets.range(found.size());
        self.objects.record_read(&leased.0, range.end - range.start);
        let needs_lease = leased.geometry().stripes() > 1 || leased.is_head();
        let lease = needs_lease.then(|| owned.lease_read(leased)).flatten();
        let grant = request.and_then(|it| self.grant_key_lease(it, &found));
        let mut location = self.location(&readable, lease, direct);
        location.located.grant = grant;
        if location.located.record.is_some() {
            location.located.is_cached = is_hit && !range.is_empty();
            location.located.extents = self.first_extents(&found, range, direct);
        }
        Ok(Some(location))
    }

    /// Counts a read of `offsets` for the origin or the collection of a stored key. Returns false if it needs
    /// bytes from an origin.
    pub(super) fn count_lookup(
        &self,
        key: &[u8],
        found: Option<&ObjectRef>,
        offsets: Offsets,
        counting: Counting,
    ) -> bool {
        let read_through = &self.features.read_through;
        let range = offsets.range(found.map_or(0, ObjectRef::size));
        if let Some(record) = found.and_then(|found| found.origin_record()) {
            return range.is_empty() || read_through.count_read(record, &range, counting);
        }
        if offsets != Offsets::NONE && !Database::of(key).is_hidden() {
            match found {
                Some(_) => read_through.count_hits(key, found, &range, 1, counting),
                None => read_through.count_absent(key),
            }
        }
        true
    }

    /// Releases a read lease.
    pub fn release_lease(&self, lease: u64) {
        self.objects.read_leases().release(lease);
    }

    /// Returns a reference by which the client's front can read `range` itself, or `None` if the
    /// value has to be read here. With `offsets`, the front may read a newer value instead.
    pub fn reference(
        &self,
        found: &ObjectRef,
        range: Range<u64>,
        offsets: Option<Offsets>,
    ) -> Option<ValueReference> {
        let mut owned = self.front_resources.as_ref()?.lock();
        let (object, length) = (&found.0, range.end - range.start);
        let readable = self.readable(found);
        let leased = readable.holder();
        let is_paged = match leased.layout() {
            Layout::Whole => false,
            Layout::Listed(list) if !list.is_composed() => return None,
            _ => true,
        };
        let is_readable = if is_paged {
            // The front could not name a hidden database in its requests.
            self.front_reads_pages
                && length > MAX_BUFFERED_REPLY_BYTES
                && !self.database().is_hidden()
        } else {
            leased.chunks_left() >= leased.code().data()
        };
        let lease = is_readable.then(|| owned.lease_read(leased))??;
        self.objects.record_read(&leased.0, length);
        if let Some(record) = readable.record {
            self.features
                .read_through
                .count_read(record, &range, Counting::AtLookup);
        }
        let request = owned.lease_request.take();
        Some(ValueReference {
            offset: range.start,
            length,
            located: Located {
                attributes: None,
                grant: request.and_then(|it| self.grant_key_lease(it, found)),
                extents: is_paged
                    .then(|| self.first_extents(found, range, true))
                    .flatten(),
                ..self.location(&readable, Some(lease), true).located
            },
            // A page may be lost at any time, and is then found again by its key.
            paged: (is_paged || readable.page.is_some() && self.front_reads_pages).then(|| {
                PagedReference {
                    database: Database::of(object.key()).number(),
                    key: Database::key(value_key(object)).to_vec(),
                    offsets,
                }
            }),
        })
    }

    /// Describes a page or an extent.
    pub(super) fn locate_page(
        &self,
        page: &ObjectRef,
        lease: Option<u64>,
        direct: bool,
    ) -> Located {
        let readable = Readable::new(page, |_| None);
        self.location(&readable, lease, direct).located
    }

    /// Describes a value, with the chunks of its only page if it has one.
    pub(super) fn location(
        &self,
        readable: &Readable<'_>,
        lease: Option<u64>,
        direct: bool,
    ) -> Location {
        let found = readable.value;
        let holder = readable.holder();
        let is_parked = holder.residence.is_parked();
        let origin = readable.record.map(|origin| &origin.record);
        let record = match origin {
            Some(record) if readable.page.is_none() || is_parked => Some(record.clone()),
            _ => (is_parked || found.extents().is_some()).then(|| parked_record(&found.0)),
        };
        let (code, members) = match &record {
            Some(_) => ((1, 0), vec![None]),
            None => {
                let code = holder.code();
                ((code.data() as u8, code.parity() as u8), holder.members())
            }
        };
        let routes = if direct {
            let (routes, holders) = (
                self.features.nodes.routes(),
                members.iter().copied().flatten(),
            );
            routes.to(holders, holder.write(), Permission::Get)
        } else {
            Vec::new()
        };
        let expires_at = found.valid_until();
        let implied = || {
            let record = origin.filter(|_| self.features.policies.keys.has_origin(found.key()));
            record.map(implied_attributes)
        };
        // A head's own attributes are those of its label.
        let attributes = match readable.record {
            Some(origin) => origin.attributes(),
            // Those of a page only name its file for the leader.
            None if found.is_page() => None,
            None => found.attributes().cloned(),
        };
        let attributes = attributes.or_else(implied);
        let located = Located {
            write: holder.write(),
            version: found.value_version(),
            size: found.size(),
            data: code.0,
            parity: code.1,
            ttl_ms: expires_at.map(|at| at.saturating_sub(self.objects.now_ms())),
            lease,
            parked: record.is_some(),
            record: record.map(Box::new),
            extents: None,
            has_origin: origin.is_some() || found.is_page(),
            is_cached: false,
            grant: None,
            attributes,
            level: holder.level(),
            members,
            routes,
        };
        Location {
            located,
            expires_at,
        }
    }
}
