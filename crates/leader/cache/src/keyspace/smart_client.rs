//! Operations for smart clients and fronts, which exchange chunks with the nodes themselves.

use std::{borrow::Cow, ops::Range};

use bytes::Bytes;
use infinicache_engine::{Error, Holders, Pool, WriteOptions};
use infinicache_host::boxed;
use infinicache_objects::{Database, Layout, ObjectRef, ReserveMode, Role};
use infinicache_parking::parked_record;
use infinicache_read_through::implied_attributes;
use infinicache_wire::{
    Attributes, MemberId, Version, WriteId,
    control::{CommitReply, Located, Opened, Placed, PoolStatus, TicketOptions},
    front::ValueReference,
    pages::{Offsets, PagedReference, Wanted},
    ticket::{Committed, TicketId},
    token::Permission,
    write_back::{BacklogReply, BacklogRequest},
};
use infinicache_write_back::value_key;

use super::{Keyspace, connection_resources::ConnectionResources};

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
        let settings = self.objects.settings();
        PoolStatus {
            epoch: settings.epoch.get(),
            data: settings.code.data() as u8,
            parity: settings.code.parity() as u8,
            max_object_bytes: settings.max_object_bytes,
            nodes: self.features.nodes.availability().status(),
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
        let key = self.keys.encode(target.key);
        let unflushed = self
            .features
            .write_back
            .takes_writes(&key)
            .then(|| self.objects.new_extent(&key));
        if unflushed.is_none() {
            self.objects.check_writable(&key)?;
        }
        // Copied, or a long-lived key would keep its whole read buffer alive.
        let key = Bytes::copy_from_slice(&key);
        let object = target.part_of.filter(|_| size != Some(0));
        let part = object.and_then(|object| self.new_part(&key, object));
        let is_save = unflushed.is_some()
            || part
                .as_ref()
                .is_some_and(|part| part.upload.role() != Role::Staged);
        let owner = self
            .keys
            .with_database(Database::default())
            .encode(object.unwrap_or(target.key));
        let mode = if is_save && size.is_some() && self.features.write_back.can_go_through(&owner) {
            ReserveMode::Sparing
        } else {
            RESERVE_MODE
        };
        let extent = part.as_ref().map(|it| &it.extent).or(unflushed.as_ref());
        let key = extent.map_or(key, |it| it.key().clone());
        let opening = self
            .objects
            .open_write(key, size, target.blind, mode, proposal, part);
        let mut opened = opening.await?;
        owned.owned.add_write(opened.write);
        if let Some(extent) = unflushed
            && let Some(write) = self.objects.find_write(opened.write)
        {
            write.set_extent(extent);
        }
        opened.reference = self.objects.write_reference(opened.write);
        if direct {
            let (routes, members) = (self.features.nodes.routes(), opened.members.iter().copied());
            opened.routes = routes.to(members, opened.write, Permission::Put);
        }
        Ok(opened)
    }

    /// Reserves space for at least `bytes` of an open write, and returns the total reserved.
    pub async fn reserve(&self, write: WriteId, bytes: u64) -> Result<u64, Error> {
        self.objects.reserve(write, bytes).await
    }

    /// Assigns chunk `index` of an open write to another member.
    pub async fn replace_member(
        &self,
        write: WriteId,
        index: u8,
        direct: bool,
    ) -> Result<Placed, Error> {
        let mut placed = self.objects.replace(write, index).await?;
        if direct {
            let routes = self.features.nodes.routes();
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
        let open = self.objects.find_write(write);
        if let Some(part) = open.as_ref().and_then(|it| it.part().cloned()) {
            return Box::pin(self.commit_part(write, part, size, options, attributes)).await;
        }
        let label = open
            .as_ref()
            .filter(|open| open.object_key().role == Role::Page)
            .and_then(|page| {
                // A repeated commit must store what the first one did.
                let earlier = page.attributes();
                earlier.or_else(|| {
                    self.features
                        .read_through
                        .page_attributes(page.object_key().bytes)
                })
            });
        if let Some(extent) = open.and_then(|it| it.extent()) {
            return self
                .features
                .write_back
                .commit(&self.objects, write, extent, size, options, attributes)
                .await;
        }
        self.objects
            .set_attributes(write, size, attributes.or(label.as_ref()))
            .await?;
        Ok(self.objects.commit(write, size, options).await?.into())
    }

    /// Like [`Self::commit_write`], but first opens the write of a ticket, and issues the next one.
    #[boxed]
    pub async fn commit_with_tickets(
        &self,
        owned: &mut ConnectionResources,
        write: WriteId,
        size: u64,
        options: &WriteOptions,
        attributes: Option<&Attributes>,
        tickets: TicketOptions,
    ) -> Result<Committed, Error> {
        if let Some((secret, key)) = &tickets.redeems {
            let key = Bytes::copy_from_slice(&self.keys.encode(key));
            let id = TicketId {
                write,
                secret: *secret,
            };
            Box::pin(self.objects.redeem_ticket(id, key, size)).await?;
            owned.owned.add_write(write);
        }
        let open = tickets
            .wants_next
            .then(|| self.objects.find_write(write))
            .flatten();
        let key = open.map(|open| open.object_key().bytes.to_vec());
        // A client that overwrites will probably do so again. Only `IC.OPEN` knows the key, and so can choose
        // the members of the old value, which spares them an exchange for its delete.
        let key = key.filter(|key| self.objects.peek(key).is_none());
        let reply = self.commit_write(write, size, options, attributes).await;
        // A gateway cannot abort it, because it does not know whether its client's ticket was genuine.
        if reply.is_err() && tickets.redeems.is_some() {
            self.objects.abort(write);
        }
        let reply = reply?;
        let key = key.filter(|_| !matches!(reply, CommitReply::Incomplete { .. }));
        let ticket = key.and_then(|key| self.objects.issue_ticket(&key, size));
        Ok(Committed {
            reply,
            ticket: ticket.map(Box::new),
        })
    }

    /// Deletes `key` if it has `version`, and returns whether it did.
    pub async fn delete_version(&self, key: &Bytes, version: Version) -> Result<bool, Error> {
        let held = self.hold(std::slice::from_ref(key)).await;
        let stored = self.keys.encode(key);
        if self.objects.peek(&stored).map(|it| it.0.value_version()) == Some(version) {
            return held.delete(key).await;
        }
        self.objects.until_logged(&stored).await?;
        // A newer leader may have that version.
        self.objects.confirm_lease().await.map(|()| false)
    }

    /// Answers `IC.BACKLOG`.
    ///
    /// # Errors
    ///
    /// Fails if a delete does, or if a write that waits for its flush has failed.
    pub async fn backlog(
        &self,
        key: &[u8],
        request: BacklogRequest,
    ) -> Result<BacklogReply, Error> {
        self.features
            .write_back
            .answer(&self.objects, &self.keys.encode(key), request)
            .await
    }

    /// Aborts an open write, or that of a ticket.
    pub fn abort_write(&self, write: WriteId) {
        self.objects.cancel_ticket(write);
        self.objects.abort(write);
    }

    /// Locates a value without restoring it, taking a lease or counting an access.
    pub async fn peek_location(&self, key: &[u8]) -> Result<Option<Location>, Error> {
        let key = self.keys.encode(key);
        let found = self.features.write_back.peek_written(&key);
        self.objects.until_logged(&key).await?;
        Ok(found.map(|found| {
            let key = found.0.origin_record().filter(|it| it.record.pages() == 1);
            let page = key.and_then(|it| self.objects.peek(&it.page_key(0)));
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
        let offsets = wanted.map_or(Offsets::ALL, |it| it.offsets);
        let resolving = self.resolve(key, self.objects.find(key), offsets);
        let mut found = resolving.await?;
        if wanted.is_none() && found.as_ref().is_some_and(|it| it.0.extents().is_some()) {
            if found
                .as_ref()
                .is_some_and(|it| matches!(it.0.role(), Role::Journal(_)))
            {
                let text = "this client is too old to read the object before it is flushed";
                return Err(Error::Unreachable(text.into()));
            }
            found = Box::pin(self.objects.merge_extents(&Bytes::copy_from_slice(key))).await?;
        }
        let is_hit = self.count_lookup(key, found.as_ref(), offsets);
        let record = found.as_ref().and_then(|found| found.0.origin_record());
        let page = record.and_then(|record| self.features.read_through.only_page(record));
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
        let leased = page.as_ref().unwrap_or(&found);
        let needs_lease = leased.geometry().stripes() > 1 || leased.0.is_head();
        let lease = needs_lease
            .then(|| owned.owned.lease_read(leased))
            .flatten();
        let grant = request.and_then(|it| self.grant_key_lease(it, &found));
        let mut location = self.location(&found, page.as_ref(), lease, direct);
        location.located.grant = grant;
        if location.located.record.is_some() {
            let range = offsets.range(found.size());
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
    ) -> bool {
        let read_through = &self.features.read_through;
        let range = offsets.range(found.map_or(0, ObjectRef::size));
        if let Some(record) = found.and_then(|found| found.0.origin_record()) {
            return range.is_empty() || read_through.count_read(record, &range);
        }
        if offsets != Offsets::NONE && !Database::of(key).is_hidden() {
            match found {
                Some(_) => read_through.count_for_collection(key, range.end - range.start, true),
                None => read_through.count_absent(key),
            }
        }
        true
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
        self.objects.release_lease(lease);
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
        let record = object.origin_record();
        let page = record.and_then(|it| self.features.read_through.only_page(it));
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
        let lease = is_readable.then(|| owned.owned.lease_read(leased))??;
        if let Some(record) = record {
            self.features.read_through.count_read(record, &range);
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
                key: Database::key(value_key(object)).to_vec(),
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
        let holder = page.unwrap_or(found);
        let is_parked = holder.0.residence.is_parked();
        let origin = found.0.origin_record().map(|it| &it.record);
        let record = match origin {
            Some(record) if page.is_none() || is_parked => Some(record.clone()),
            _ => (is_parked || found.0.extents().is_some()).then(|| parked_record(&found.0)),
        };
        let (code, members) = match &record {
            Some(_) => ((1, 0), vec![None]),
            None => {
                let code = holder.0.code();
                ((code.data() as u8, code.parity() as u8), holder.0.members())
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
        let expires_at = found.0.valid_until();
        let implied = || {
            let record = origin.filter(|_| self.features.policies.keys.has_origin(found.0.key()));
            record.map(implied_attributes)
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
            ttl_ms: expires_at.map(|at| at.saturating_sub(self.objects.now_ms())),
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
