//! Locates values, and holds the routes and the read lease of each.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use infinicache_engine::{Error, Holders};
use infinicache_erasure::{Code, Geometry};
use infinicache_host::clock;
use infinicache_wire::{
    MemberId, WriteId,
    control::{ControlCommand, Located},
    token::Permission,
};
use tokio::time;

use super::LeaderClient;
use crate::{
    connection::Owner,
    direct::{EarlyReads, Registration},
    known_extents::KnownExtents,
    releases::Release,
};

impl LeaderClient {
    /// Locates a value for reading.
    pub async fn locate(&self, key: &[u8]) -> Result<Option<LocatedValue>, Error> {
        self.locate_by(key, self.0.direct.is_some(), false).await
    }

    /// Locates a value without counting as an access for eviction.
    pub async fn peek(&self, key: &[u8]) -> Result<Option<LocatedValue>, Error> {
        self.locate_by(key, false, true).await
    }

    /// Like [`Self::peek`] for each of `keys`, in one round trip.
    ///
    /// # Errors
    ///
    /// The outer error means that the request failed. An inner error concerns only its key.
    pub async fn peek_many(
        &self,
        keys: impl IntoIterator<Item = Bytes>,
    ) -> Result<Vec<Result<Option<LocatedValue>, Error>>, Error> {
        let peek = |key| ControlCommand::Locate {
            key,
            direct: false,
            peek: true,
            wanted: None,
        };
        let commands: Vec<_> = keys.into_iter().map(peek).collect();
        let replies = self.control().query_each(&commands).await?;
        let found = |located| LocatedValue::new(self.clone(), located, None);
        let replies = replies.into_iter();
        Ok(replies.map(|it| it?.map(found).transpose()).collect())
    }

    async fn locate_by(
        &self,
        key: &[u8],
        direct: bool,
        peek: bool,
    ) -> Result<Option<LocatedValue>, Error> {
        let key = Bytes::copy_from_slice(key);
        let locate = ControlCommand::Locate {
            key,
            direct,
            peek,
            wanted: None,
        };
        let located = self.control().query_with_owner(&locate).await?;
        let found = |(located, owner)| LocatedValue::new(self.clone(), located, Some(owner));
        located.map(found).transpose()
    }
}

/// A located value. Its read lease, if any, is released when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct LocatedValue(Arc<LocatedInner>);

#[derive(Debug)]
struct LocatedInner {
    located: Located,
    /// The expiry time on the local clock.
    expires_at: Option<SystemTime>,
    geometry: Geometry,
    /// For each chunk, true if it turned out to be missing or corrupt.
    is_lost: Vec<AtomicBool>,
    _early: Option<EarlyReads>,
    routes: Option<Arc<Registration>>,
    extents: Option<KnownExtents>,
    _lease: Option<ReadLease>,
}

/// A read lease granted by the proxy, released on drop.
#[derive(Debug)]
struct ReadLease {
    proxy: LeaderClient,
    /// `None` once it has been queued.
    release: Option<Release>,
}

impl LocatedValue {
    /// Creates a value from the proxy's reply. `owner` keeps the lease's connection open.
    ///
    /// # Errors
    ///
    /// [`Error::Protocol`] if the reply is invalid.
    pub(crate) fn new(
        proxy: LeaderClient,
        located: Located,
        owner: Option<Owner>,
    ) -> Result<Self, Error> {
        Self::with_early_reads(proxy, located, owner, None)
    }

    /// Like [`Self::new`], for a value of which some units have already been requested.
    pub(crate) fn with_early_reads(
        proxy: LeaderClient,
        mut located: Located,
        owner: Option<Owner>,
        early: Option<EarlyReads>,
    ) -> Result<Self, Error> {
        let lease = located.lease.take().map(|lease| ReadLease {
            proxy: proxy.clone(),
            release: Some(Release {
                lease,
                generation: proxy.control().endpoint().generation(),
                _owner: owner,
            }),
        });
        proxy.observe(located.version);
        let code = Code::new(located.data.into(), located.parity.into())
            .map_err(|error| Error::Protocol(error.to_string()))?;
        if located.members.len() != code.width() {
            return Err(Error::Protocol(
                "the value's member count does not match its code".into(),
            ));
        }
        let geometry = Geometry::new(located.size, code);
        let routes = std::mem::take(&mut located.routes);
        let routes = proxy.direct().map(|direct| {
            Arc::new(direct.register(located.write, Permission::Get, routes, &located.members))
        });
        let extents = located.extents.take().map(|it| KnownExtents::new(*it));
        let given_up = located
            .members
            .iter()
            .map(|_| AtomicBool::new(false))
            .collect();
        let ttl = located.ttl_ms.map(Duration::from_millis);
        let now = UNIX_EPOCH + Duration::from_millis(clock::unix_ms());
        let expires_at = ttl.and_then(|ttl| now.checked_add(ttl));
        Ok(Self(Arc::new(LocatedInner {
            located,
            expires_at,
            geometry,
            is_lost: given_up,
            _early: early,
            routes,
            extents,
            _lease: lease,
        })))
    }

    /// Returns the proxy's reply, without the lease, the routes and the extents.
    pub fn located(&self) -> &Located {
        &self.0.located
    }

    /// Returns the guard that keeps the value's routes, unless direct links are disabled.
    pub(crate) fn routes(&self) -> Option<&Arc<Registration>> {
        self.0.routes.as_ref()
    }

    /// Returns the extents that the reads of this value share, if the leader locates them in batches.
    pub(crate) fn extents(&self) -> Option<&KnownExtents> {
        self.0.extents.as_ref()
    }

    /// Returns when the value expires, if it has an expiry.
    pub fn expires_at(&self) -> Option<SystemTime> {
        self.0.expires_at
    }
}

impl Holders for LocatedValue {
    fn write(&self) -> WriteId {
        self.0.located.write
    }

    fn geometry(&self) -> Geometry {
        self.0.geometry
    }

    fn level(&self) -> u8 {
        self.0.located.level
    }

    fn holder(&self, index: usize) -> Option<MemberId> {
        let member = *self.0.located.members.get(index)?;
        member.filter(|_| !self.0.is_lost[index].load(Relaxed))
    }

    fn give_up(&self, index: usize, _member: MemberId) {
        self.0.is_lost[index].store(true, Relaxed);
    }
}

impl Drop for ReadLease {
    fn drop(&mut self) {
        let releases = self.proxy.control().releases();
        let due = self
            .release
            .take()
            .and_then(|it| releases.push(it, clock::now()));
        if let Some(due) = due {
            let proxy = self.proxy.clone();
            self.proxy.notify(async move {
                time::sleep_until(due.into()).await;
                proxy.control().send_releases().await
            });
        }
    }
}
