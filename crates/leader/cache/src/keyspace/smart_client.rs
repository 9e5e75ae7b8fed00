//! The writes of smart clients and fronts, which send chunks to the nodes themselves.

use bytes::Bytes;
use infinicache_engine::{Error, Pool, WriteOptions};
use infinicache_host::fail_point;
use infinicache_objects::{Database, ReserveMode, Role};
use infinicache_wire::{
    Attributes, MemberId, Version, WriteId,
    control::{CommitReply, Opened, Placed},
    token::Permission,
    write_back::{BacklogReply, BacklogRequest},
};

use super::{Keyspace, connection_resources::ConnectionResources};

/// Space is reserved ahead, because asking for more costs a smart client a round trip.
pub(super) const RESERVE_MODE: ReserveMode = ReserveMode::Ahead(16 << 20);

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
        let is_save =
            unflushed.is_some() || part.as_ref().is_some_and(|part| !part.upload.is_staged());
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
        owned.add_write(opened.write);
        if let Some(extent) = unflushed
            && let Some(write) = self.objects.writes().find(opened.write)
        {
            write.set_extent(extent);
        }
        opened.reference = self.objects.writes().reference(opened.write);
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
        let open = self.objects.writes().find(write);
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
            .writes()
            .set_attributes(write, size, attributes.or(label.as_ref()))
            .await?;
        Ok(self.objects.commit(write, size, options).await?.into())
    }

    /// Deletes `key` if it has `version`, and returns whether it did. In either case, no value that was removed or
    /// replaced earlier can return.
    pub async fn delete_version(&self, key: &Bytes, version: Version) -> Result<bool, Error> {
        let held = self.hold(std::slice::from_ref(key)).await;
        let stored = self.keys.encode(key);
        let current = self.objects.peek(&stored).map(|it| it.value_version());
        if current.is_none() && fail_point("absent_key_is_cleared") {
            return Ok(false);
        }
        // An expired value counts as absent, but may still be on the nodes.
        if current.is_none_or(|current| current == version) {
            return held.delete(key).await;
        }
        self.objects.until_cleared(&stored).await?;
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
}
