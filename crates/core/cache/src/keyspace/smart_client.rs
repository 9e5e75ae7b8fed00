//! Operations for smart clients and fronts, which exchange chunks with the nodes themselves.

use std::ops::Range;

use bytes::Bytes;
use infinicache_engine::{Error, Holders, Pool, WriteOptions};
use infinicache_host::clock;
use infinicache_wire::{
    MemberId, WriteId,
    control::{CommitReply, Located, Opened, Placed, PoolStatus},
    front::ValueReference,
    token::Permission,
};

use super::{Keyspace, connection_resources::ConnectionResources};
use crate::{
    capacity::open_writes::ReserveMode, metadata::catalog::ObjectRef, tiers::check_writable,
};

/// Space is reserved ahead, because asking for more costs a smart client a round trip.
const RESERVE_MODE: ReserveMode = ReserveMode::Ahead(16 << 20);

/// The location of a value's chunks.
pub struct Location {
    /// The members that hold the value, and how to read it.
    pub located: Located,
    /// The expiry time in Unix milliseconds, if there is one.
    pub expires_at: Option<u64>,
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
        key: &[u8],
        size: Option<u64>,
        blind: bool,
        proposal: &[MemberId],
        direct: bool,
    ) -> Result<Opened, Error> {
        let (cache, key) = (&self.cache, self.keys.encode(key));
        check_writable(cache, &key)?;
        // Copied, or a long-lived key would keep its whole read buffer alive.
        let key = Bytes::copy_from_slice(&key);
        let opening = cache
            .writes()
            .open_on(key, size, blind, RESERVE_MODE, proposal);
        let mut opened = opening.await?;
        owned.add_write(opened.write);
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
    ) -> Result<CommitReply, Error> {
        Ok(self.cache.commit(write, size, options).await?.into())
    }

    /// Aborts an open write.
    pub fn abort_write(&self, write: WriteId) {
        self.cache.abort(write);
    }

    /// Locates a value without restoring it, taking a lease or counting an access.
    pub async fn peek_location(&self, key: &[u8]) -> Result<Option<Location>, Error> {
        let (metadata, key) = (self.cache.metadata(), self.keys.encode(key));
        let found = metadata.peek(&key);
        metadata.until_logged(&key).await?;
        Ok(found.map(|found| self.location(&found, None, false)))
    }

    /// Brings a value onto the nodes if necessary, and locates it. `owned` gets the read lease.
    pub async fn locate(
        &self,
        owned: &mut ConnectionResources,
        key: &[u8],
        direct: bool,
    ) -> Result<Option<Location>, Error> {
        let (cache, tiers, key) = (&self.cache, &self.tiers, &*self.keys.encode(key));
        let mut found = tiers
            .resolve(cache, key, cache.metadata().find(key))
            .await?;
        if found.as_ref().is_some_and(|it| it.0.parts().is_some()) {
            found = Box::pin(cache.merge_parts(&Bytes::copy_from_slice(key))).await?;
        }
        let found = match found {
            Some(found) => tiers.restores.on_nodes(cache, found).await?,
            None => None,
        };
        cache.metrics().requests().read(found.is_some());
        let Some(found) = found else {
            return Ok(None);
        };
        // A single-stripe value needs no lease: if it is replaced, the client simply reads again.
        let lease = match found.geometry().stripes() {
            ..=1 => None,
            _ => cache.metadata().read_leases.grant(&found, clock::now()),
        };
        lease.into_iter().for_each(|lease| owned.add_lease(lease));
        Ok(Some(self.location(&found, lease, direct)))
    }

    /// Releases a read lease.
    pub fn release_lease(&self, lease: u64) {
        self.cache.metadata().read_leases.release(lease);
    }

    /// Returns a reference by which the client's front can read `range` from the nodes, or `None`
    /// if the value has to be read here.
    pub fn reference(&self, found: &ObjectRef, range: Range<u64>) -> Option<ValueReference> {
        let (cache, mut owned) = (&self.cache, self.front_resources.as_ref()?.lock());
        let is_one_object = found.0.parts().is_none();
        let has_enough = is_one_object && found.0.chunks_left() >= found.geometry().code().data();
        let lease =
            has_enough.then(|| cache.metadata().read_leases.grant(found, clock::now()))??;
        owned.add_lease(lease);
        Some(ValueReference {
            offset: range.start,
            length: range.end - range.start,
            located: self.location(found, Some(lease), true).located,
        })
    }

    fn location(&self, found: &ObjectRef, lease: Option<u64>, direct: bool) -> Location {
        let cache = &self.cache;
        let ObjectRef(object) = found;
        let code = found.geometry().code();
        let members = object.members();
        let routes = if direct {
            let holders = members.iter().copied().flatten();
            cache
                .nodes()
                .routes()
                .to(holders, found.write(), Permission::Get)
        } else {
            Vec::new()
        };
        let located = Located {
            write: found.write(),
            version: object.version(),
            size: object.size(),
            data: code.data() as u8,
            parity: code.parity() as u8,
            ttl_ms: object
                .expiration()
                .at_ms()
                .map(|at| at.saturating_sub(cache.metadata().now_ms())),
            lease,
            parked: object.residence.is_parked(),
            level: found.level(),
            members,
            routes,
        };
        Location {
            located,
            expires_at: object.expiration().at_ms(),
        }
    }
}
