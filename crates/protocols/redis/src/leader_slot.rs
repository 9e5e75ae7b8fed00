//! Lets the gateway call the leader in its own process.

use std::{
    fmt,
    ops::Range,
    pin::pin,
    sync::{Arc, OnceLock, Weak},
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use infinicache_cache::{SetOutcome, SmallLookup, SmallValue};
use infinicache_engine::{Error, WriteOptions};
use infinicache_host::runtime_access::RuntimeAccess;
use infinicache_remote::{LocalLeader, LocalLookup, LocalValue};
use infinicache_wire::{Attributes, WriteId, control::CommitReply, pages::Offsets};
use parking_lot::RwLock;

use crate::server::Server;

/// The leader in this process. It is empty between terms.
#[derive(Debug, Default)]
pub struct LeaderSlot(RwLock<Option<Arc<Leader>>>);

struct Leader {
    server: Server,
    runtime: RuntimeAccess,
}

struct Filled<'a> {
    slot: &'a LeaderSlot,
    leader: Arc<Leader>,
}

#[derive(Debug)]
struct Value {
    leader: Weak<Leader>,
    value: SmallValue,
}

impl LeaderSlot {
    /// Fills the slot with `server`, which belongs to the current runtime. Dropping the result empties the
    /// slot, and ends the calls in progress.
    #[must_use]
    pub fn fill(&self, server: Server) -> impl Send + use<'_> {
        let leader = Arc::new(Leader {
            server,
            runtime: RuntimeAccess::to_current(),
        });
        *self.0.write() = Some(leader.clone());
        Filled { slot: self, leader }
    }
}

impl Drop for Filled<'_> {
    fn drop(&mut self) {
        // The next term may have begun already.
        self.slot
            .0
            .write()
            .take_if(|current| Arc::ptr_eq(current, &self.leader));
        self.leader.runtime.close();
    }
}

impl LocalLeader for LeaderSlot {
    fn locate<'a>(&'a self, key: &'a [u8], offsets: Offsets) -> BoxFuture<'a, Option<LocalLookup>> {
        Box::pin(async move {
            let leader = self.0.read().clone()?;
            let _call = leader.server.begin_direct_call()?;
            let locating = pin!(leader.server.keyspace().locate_small(key, offsets));
            match leader.runtime.run(locating).await? {
                Ok(SmallLookup::Found(located, value)) => {
                    let value = Value {
                        leader: Arc::downgrade(&leader),
                        value,
                    };
                    Some(Ok(Some((*located, Arc::new(value) as _))))
                }
                Ok(SmallLookup::Missing) => Some(Ok(None)),
                Ok(SmallLookup::Declined) => None,
                // A command finds the next leader.
                Err(error) => leader.is_open().then_some(Err(error)),
            }
        })
    }

    fn put<'a>(
        &'a self,
        key: &'a [u8],
        value: Bytes,
        attributes: &'a Attributes,
        options: &'a WriteOptions,
        write: &'a OnceLock<WriteId>,
    ) -> BoxFuture<'a, Option<Result<CommitReply, Error>>> {
        Box::pin(async move {
            let leader = self.0.read().clone()?;
            let _call = leader.server.begin_direct_call()?;
            let keyspace = leader
                .server
                .keyspace()
                .with_attributes(Some(attributes.clone()));
            let putting = pin!(async {
                let upload = keyspace
                    .upload(key, value.len() as u64, false, value)
                    .await?;
                write.get_or_init(|| upload.write());
                Ok(match keyspace.commit(upload, options).await? {
                    SetOutcome::Stored { version, .. } => CommitReply::Stored { version },
                    SetOutcome::ConditionFailed { .. } => CommitReply::ConditionFailed,
                })
            });
            match leader.runtime.run(putting).await {
                Some(Err(_)) if write.get().is_none() && !leader.is_open() => None,
                Some(result) => Some(result),
                None => write
                    .get()
                    .map(|_| Err(Error::TimedOut("the leader has stepped down".into()))),
            }
        })
    }
}

impl LocalValue for Value {
    fn read(&self, range: Range<u64>) -> BoxFuture<'_, Result<Vec<Bytes>, Error>> {
        Box::pin(async move {
            let gone = || Error::Unreachable("the leader has stepped down".into());
            let leader = self.leader.upgrade().ok_or_else(gone)?;
            let reading = pin!(leader.server.keyspace().read_small(&self.value, range));
            leader.runtime.run(reading).await.ok_or_else(gone)?
        })
    }
}

impl Leader {
    fn is_open(&self) -> bool {
        self.server.keyspace().check_open().is_ok()
    }
}

impl fmt::Debug for Leader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Leader")
    }
}
