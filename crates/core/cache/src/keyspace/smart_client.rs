//! Operations for smart clients and fronts, which exchange chunks with the nodes themselves.

use std::{borrow::Cow, ops::Range};

use bytes::Bytes;
use infinicache_engine::{Error, Holders, Pool, WriteOptions};
use infinicache_host::clock;
use infinicache_wire::{
    Attributes, MemberId, Version, WriteId,
    control::{CommitReply, Located, Opened, Placed, PoolStatus},
    front::ValueReference,
    hidden_database::is_staged,
    pages::{Offsets, PagedReference, Wanted},
    token::Permission,
};

use super::{Keyspace, connection_resources::ConnectionResources};
use crate::{
    capacity::open_writes::ReserveMode,
    keys::{database::Database, page_key::is_page},
    metadata::catalog::{ObjectRef, object::Layout},
    origin_source,
    tiers::{self, check_writable, parked, supplied},
    write_back::admission::can_go_through,
};

/// Space is reserved ahead, because asking for more costs a smart client a round trip.
pub(super) const RESERVE_MODE: ReserveMode = ReserveMode::Ahead(16 << 20);

/// A front gets no reference to pages for a reply of up to this many bytes. It buffers such a reply,
/// so a failover cannot cut it.
const MAX_INLINE_BYTES: u64 = 128 << 10;

/// The location of a value's chunks.
pub struct Location {
    /// The members that hold the value, and how to read it.
    pub located: Located,
    /// The expiry time in Unix milliseconds, if there is one.
    pub expires_at: Option<u64>,
}

/// The key that a write is for.
#[derive(Clone, Copy, Debug)]
pub struct WriteTarget<'a> {
    /// The key.
    pub key: &'a [u8],
    /// True if its value may be evicted to make space.
    pub blind: bool,
    /// The key of the object, if the value is a part of a multipart upload.
    pub part_of: Option<&'a [u8]>,
}

impl Keyspace {
    /// Returns the pool's code, nodes and proxies.
    pub fn pool_status(&self) -> PoolStatus {
        let settings = self.cache.settings();
        PoolStatus {
            epoch: settings.epoch.get(),
            data: settings.code.data() as u8,
            parity: settings.code.parity() as u8,
            max_object_bytes: settings.max_object_bytes,
            nodes: self.cache.nodes().availability().status(),
            proxies: settings.proxies.borrow(),
        }
    }

    /// Opens a write that belongs to `owned`, on the members in `proposal` if they are suitable.
    /// With `direct`, the result has routes to the members.
    pub async fn open_write(
        &self,
        owned: &mut ConnectionResources,
        target: WriteTarget<'_>,
        size: Option<u64>,
        proposal: &[MemberId],
        direct: bool,
    ) -> Result<Opened, Error> {
        let (cache, key) = (&self.cache, self.keys.encode(target.key));
        let unflushed = self.new_unflushed(&key);
        if unflushed.is_none() {
            check_writable(cache, &key)?;
        }
        // Copied, or a long-lived key would keep its whole read buffer alive.
        let key = Bytes::copy_from_slice(&key);
        let object = target.part_of.filter(|_| size != Some(0));
        let part = object.and_then(|object| self.new_part(&key, object));
        let is_save = unflushed.is_some() || part.is_some() && !is_staged(target.key);
        let owner = self
            .keys
            .with_database(Database::default())
            .encode(object.unwrap_or(target.key));
        let mode = if is_save && size.is_some() && can_go_through(cache, &owner) {
            ReserveMode::Sparing
        } else {
            RESERVE_MODE
        };
        let extent = part.as_ref().map(|it| &it.extent).or(unflushed.as_ref());
        let key = extent.map_or(key, |it| it.key().clone());
        let opening = cache
            .writes()
            .open_on(key, size, target.blind, mode, proposal, part);
        let mut opened = opening.await?;
        owned.add_write(opened.write);
        if unflushed.is_some()
            && let Some(write) = cache.writes().open().get(opened.write)
        {
            write.state().unflushed = unflushed;
        }
        opened.reference = cache.write_reference(opened.write);
        if direct {
            let (routes, members) = (cache.nodes().routes(), opened.members.iter().copied());
            opened.routes = routes.to(members, opened.write, Permission::Put);
        }
        Ok(opened)
    }

    /// Reserves space for at least `bytes` of an open write, and returns the total reserved.
    pub async fn reserve(&self, write: WriteId, bytes: u64) -> Result<u64, Error> {
        self.cache.reserve(write, bytes).await
    }

    /// Assigns chunk `index` of an open write to another member.
    pub async fn replace_member(
        &self,
        write: WriteId,
        index: u8,
        direct: bool,
    ) -> Result<Placed, Error> {
        let mut placed = self.cache.replace(write, index).await?;
        if direct {
            let routes = self.cache.nodes().routes();
            let route = routes.to([placed.member], write, Permission::Put);
            placed.route = route.into_iter().next();
        }
        Ok(placed)
    }

    /// Commits an open write whose chunks the client has sent.
    pub async fn commit_write(
        &self,
        write: WriteId,
        size: u64,
        options: &WriteOptions,
        attributes: Option<&Attributes>,
    ) -> Result<CommitReply, Error> {
        // Holding the write keeps its bytes counted toward its quotas until the part has them.
        let open = self.cache.writes().open().get(write);
        if let Some(part) = open.as_ref().and_then(|it| it.part.clone()) {
            return Box::pin(self.commit_part(write, part, size, options, attributes)).await;
        }
        let label = open
            .as_ref()
            .filter(|open| is_page(&open.key))
            .and_then(|page| {
                // A repeated commit must store what the first one did.
                let earlier = page.state().attributes.clone();
                earlier.or_else(|| supplied::page_attributes(&self.cache, &page.key))
            });
        if let Some(extent) = open.and_then(|it| it.state().unflushed.clone()) {
            return Box::pin(self.commit_back(write, extent, size, options, attributes)).await;
        }
        self.cache
            .writes()
            .set_attributes(write, size, attributes.or(label.as_ref()))
            .await?;
        Ok(self.cache.commit(write, size, options).await?.into())
    }

    /// Deletes `key` if it has `version`, and returns whether it did.
    pub async fn delete_version(&self, key: &Bytes, version: Version) -> Result<bool, Error> {
        let held = self.hold(std::slice::from_ref(key)).await;
        let (metadata, stored) = (self.cache.metadata(), self.keys.encode(key));
        if metadata.peek(&stored).map(|it| it.0.value_version()) == Some(version) {
            return held.delete(key).await;
        }
        metadata.until_logged(&stored).await?;
        // A newer leader may have that version.
        self.cache.confirm_lease().await.map(|()| false)
    }

    /// Aborts an open write.
    pub fn abort_write(&self, write: WriteId) {
        self.cache.abort(write);
    }

    /// Locates a value without restoring it, taking a lease or counting an access.
    pub async fn peek_location(&self, key: &[u8]) -> Result<Option<Location>, Error> {
        let (metadata, key) = (self.cache.metadata(), self.keys.encode(key));
        let found = metadata.peek_written(&key);
        metadata.until_logged(&key).await?;
        Ok(found.map(|found| {
            let key = found.0.origin_record().filter(|it| it.record.pages() == 1);
            let page = key.and_then(|it| metadata.peek(&it.page_key(0)));
            self.location(&found, page.as_ref(), None, false)
        }))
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
        let (cache, offsets) = (&self.cache, wanted.map_or(Offsets::ALL, |it| it.offsets));
        let resolving = self
            .tiers
            .resolve(cache, key, cache.metadata().find(key), offsets);
        let mut found = resolving.await?;
        if wanted.is_none() && found.as_ref().is_some_and(|it| it.0.extents().is_some()) {
            if found.as_ref().is_some_and(|it| it.0.is_in_backlog()) {
                let text = "this client is too old to read the object before it is flushed";
                return Err(Error::Unreachable(text.into()));
            }
            found = Box::pin(cache.merge_extents(&Bytes::copy_from_slice(key))).await?;
        }
        let (mut is_hit, mut page) = (true, None);
        if let Some(found) = &found
            && let Some(record) = found.0.origin_record()
        {
            let range = offsets.range(found.size());
            is_hit = range.is_empty() || tiers::count_read(cache, record, &range);
            page = tiers::only_page(cache, record);
        } else if offsets != Offsets::NONE
            && !Database::of(key).is_hidden()
            && let Some(counters) = cache.metrics().collections.of(key)
        {
            match found.as_ref().map(|it| offsets.range(it.size())) {
                Some(range) => counters.read(range.end - range.start, 0),
                None => counters.absent(),
            }
        }
        if wanted.is_none()
            && page.is_none()
            && let Some(elsewhere) = found.take()
        {
            found = self.tiers.on_nodes(cache, elsewhere).await?;
        }
        cache.metrics().requests().read(found.is_some() && is_hit);
        let Some(found) = found else {
            return Ok(None);
        };
        // A single-stripe value needs no lease: if it is replaced, the client simply reads again.
        let leased = page.as_ref().unwrap_or(&found);
        let needs_lease = leased.geometry().stripes() > 1 || leased.0.is_head();
        let leases = &cache.metadata().read_leases;
        let lease = needs_lease
            .then(|| leases.grant(leased, clock::now()))
            .flatten();
        lease.into_iter().for_each(|lease| owned.add_lease(lease));
        let grant = request.and_then(|it| self.grant_key_lease(it, &found));
        let mut location = self.location(&found, page.as_ref(), lease, direct);
        location.located.grant = grant;
        if location.located.record.is_some() {
            let range = offsets.range(found.size());
            location.located.extents = self.first_extents(&found, range, direct);
        }
        Ok(Some(location))
    }

    /// Returns the stored form of a key in `database`, or in the selected one.
    pub(super) fn encode_in<'a>(
        &self,
        database: Option<u8>,
        key: &'a [u8],
    ) -> Result<Cow<'a, [u8]>, Error> {
        let Some(number) = database else {
            return Ok(self.keys.encode(key));
        };
        let database = Database::new(number.into());
        let database = database.ok_or_else(|| Error::Refused("DB index is out of range".into()))?;
        Ok(self.keys.with_database(database).encode(key))
    }

    /// Releases a read lease.
    pub fn release_lease(&self, lease: u64) {
        self.cache.metadata().read_leases.release(lease);
    }

    /// Returns a reference by which the client's front can read `range` itself, or `None` if the
    /// value has to be read here. With `offsets`, the front may read a newer value instead.
    pub fn reference(
        &self,
        found: &ObjectRef,
        range: Range<u64>,
        offsets: Option<Offsets>,
    ) -> Option<ValueReference> {
        let (cache, mut owned) = (&self.cache, self.front_resources.as_ref()?.lock());
        let (object, length) = (&found.0, range.end - range.start);
        let record = object.origin_record();
        let page = record.and_then(|it| tiers::only_page(cache, it));
        let leased = page.as_ref().unwrap_or(found);
        let is_paged = match leased.0.layout() {
            Layout::Whole => false,
            Layout::Listed(list) if !list.is_composed() => return None,
            _ => true,
        };
        let is_readable = if is_paged {
            // The front could not name a hidden database in its requests.
            self.front_reads_pages && length > MAX_INLINE_BYTES && !self.database().is_hidden()
        } else {
            leased.0.chunks_left() >= leased.0.code().data()
        };
        let lease =
            is_readable.then(|| cache.metadata().read_leases.grant(leased, clock::now()))??;
        owned.add_lease(lease);
        if let Some(record) = record {
            tiers::count_read(cache, record, &range);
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
                ..self
                    .location(found, page.as_ref(), Some(lease), true)
                    .located
            },
            // A page may be lost at any time, and is then found again by its key.
            paged: (is_paged || page.is_some() && self.front_reads_pages).then(|| PagedReference {
                database: Database::of(object.key()).number(),
                key: Database::key(object.value_key()).to_vec(),
                offsets,
            }),
        })
    }

    /// Describes `found`, or its only `page` in its place.
    pub(super) fn location(
        &self,
        found: &ObjectRef,
        page: Option<&ObjectRef>,
        lease: Option<u64>,
        direct: bool,
    ) -> Location {
        let (cache, holder) = (&self.cache, page.unwrap_or(found));
        let is_parked = holder.0.residence.is_parked();
        let origin = found.0.origin_record().map(|it| &it.record);
        let record = match origin {
            Some(record) if page.is_none() || is_parked => Some(record.clone()),
            _ => (is_parked || found.0.extents().is_some()).then(|| parked::record(&found.0)),
        };
        let (code, members) = match &record {
            Some(_) => ((1, 0), vec![None]),
            None => {
                let code = holder.0.code();
                ((code.data() as u8, code.parity() as u8), holder.0.members())
            }
        };
        let routes = if direct {
            let (routes, holders) = (cache.nodes().routes(), members.iter().copied().flatten());
            routes.to(holders, holder.write(), Permission::Get)
        } else {
            Vec::new()
        };
        let expires_at = found.0.valid_until();
        let implied = || {
            let policies = &cache.metadata().policies;
            let record = origin.filter(|_| policies.origin(found.0.key()).is_some());
            record.map(origin_source::implied_attributes)
        };
        // A head's own attributes are those of its label.
        let attributes = match found.0.origin_record() {
            Some(origin) => origin.state().attributes.clone(),
            // Those of a page only name its file for the leader.
            None if found.0.is_page() => None,
            None => found.0.attributes().cloned(),
        };
        let attributes = attributes.or_else(implied);
        let located = Located {
            write: holder.write(),
            version: found.0.value_version(),
            size: found.size(),
            data: code.0,
            parity: code.1,
            ttl_ms: expires_at.map(|at| at.saturating_sub(cache.metadata().now_ms())),
            lease,
            parked: record.is_some(),
            record: record.map(Box::new),
            extents: None,
            has_origin: origin.is_some(),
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
