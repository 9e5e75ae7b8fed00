//! Locates values, and releases their read leases.

use std::{
    ops::Range,
    sync::{Arc, atomic::AtomicBool},
    time::{Duration, UNIX_EPOCH},
};

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_erasure::{Code, Geometry};
use infinicache_host::{boxed, clock};
use infinicache_wire::{
    control::{ControlCommand, Located},
    pages::Wanted,
    token::Permission,
};
use tokio::time;

use super::{
    LeaderClient,
    located_value::{LocatedInner, LocatedValue},
};
use crate::{
    connection::Owner, known_extents::KnownExtents, local_leader::LocalValue, releases::Release,
};

impl LeaderClient {
    /// Looks up a small value in the leader of this process. Returns `None` if that cannot answer.
    pub(crate) async fn look_up_locally(
        &self,
        key: &[u8],
        range: &Range<u64>,
    ) -> Option<Result<Option<LocatedValue>, Error>> {
        let found = self
            .local_leader()?
            .locate(key, range.clone().into())
            .await?;
        let local =
            |(located, value)| LocatedValue::build(self.clone(), located, None, Some(value));
        Some(found.and_then(|found| found.map(local).transpose()))
    }

    /// Locates a value for reading.
    #[boxed]
    pub async fn locate(&self, key: &[u8]) -> Result<Option<LocatedValue>, Error> {
        let key = Bytes::copy_from_slice(key);
        self.locate_by(key, self.direct().is_some(), false, None)
            .await
    }

    /// Locates a value without counting as an access for eviction.
    #[boxed]
    pub async fn peek(&self, key: &[u8]) -> Result<Option<LocatedValue>, Error> {
        let key = Bytes::copy_from_slice(key);
        self.locate_by(key, false, true, None).await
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
            holder: None,
        };
        let commands: Vec<_> = keys.into_iter().map(peek).collect();
        let replies = self.control().query_each(&commands).await?;
        let found = |located| LocatedValue::new(self.clone(), located, None);
        let replies = replies.into_iter();
        Ok(replies.map(|it| it?.map(found).transpose()).collect())
    }

    pub(crate) async fn locate_by(
        &self,
        key: Bytes,
        direct: bool,
        peek: bool,
        wanted: Option<Wanted>,
    ) -> Result<Option<LocatedValue>, Error> {
        let locate = ControlCommand::Locate {
            key,
            direct,
            peek,
            wanted,
            holder: None,
        };
        let located = self.control().query_with_owner(&locate).await?;
        let found = |(located, owner)| LocatedValue::new(self.clone(), located, Some(owner));
        located.map(found).transpose()
    }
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
        Self::build(proxy, located, owner, None)
    }

    /// Like [`Self::new`]. `local` is the way to the bytes, if the leader in this process has found them.
    fn build(
        proxy: LeaderClient,
        mut located: Located,
        owner: Option<Owner>,
        local: Option<Arc<dyn LocalValue>>,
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
        let routes = proxy.direct().filter(|_| local.is_none()).map(|direct| {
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
        let inner = Arc::new(LocatedInner {
            located,
            expires_at,
            geometry,
            is_lost: given_up,
            routes,
            extents,
            local,
        });
        Ok(Self {
            inner,
            _early: None,
            may_be_freed: false,
            lease: lease.map(|it| Arc::new(it) as _),
        })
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
