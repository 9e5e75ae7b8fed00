//! The [`Pool`] through which the `engine` crate moves the bytes of values.

use bytes::Bytes;
use infinicache_engine::{
    Budget, CommitOutcome, Error, HotCache, Incident, LatencyTracker, MuxLink, Pool, WriteOptions,
};
use infinicache_host::fail_point;
use infinicache_wire::{
    MemberId, WriteId,
    control::{Opened, Placed},
};
use tracing::warn;

use super::Objects;
use crate::{capacity::open_writes::ReserveMode, object::ObjectRef};

impl Pool for Objects {
    type Link = MuxLink;
    type Value = ObjectRef;

    fn link(&self, member: MemberId) -> Option<MuxLink> {
        self.shared.nodes.availability().link(member)
    }

    fn budget(&self) -> &Budget {
        &self.shared.budget
    }

    fn hot_cache(&self) -> Option<&HotCache> {
        Some(&self.shared.settings.hot_cache)
    }

    fn latencies(&self) -> &LatencyTracker {
        self.shared.nodes.latencies()
    }

    fn note(&self, incident: Incident) {
        let nodes = &self.shared.nodes;
        let node = |member| {
            Some(
                nodes
                    .list()
                    .name(nodes.members().get(member)?.node)
                    .to_string(),
            )
        };
        match incident {
            Incident::Missing(chunk, member) => {
                warn!(%chunk, %member, node = node(member), "unit missing");
            }
            Incident::Corrupt(chunk, member) => {
                warn!(%chunk, %member, node = node(member), "unit corrupt");
            }
            Incident::Degraded | Incident::Hedged => {}
        }
        self.shared.metrics.incident(incident);
    }

    fn commits_in_order(&self, write: WriteId) -> bool {
        // A disk can fail a unit that has arrived. A node before 0.6.0 would have completed the chunk by then.
        let write = self.shared.writes.open.get(write);
        write.is_some_and(|write| write.class.is_memory()) || fail_point("commits_follow_disks")
    }

    fn full_stripe(&self) -> usize {
        self.shared.settings.code.data() * infinicache_erasure::UNIT_MAX
    }

    async fn open(&self, key: &[u8], size: Option<u64>, blind: bool) -> Result<Opened, Error> {
        let key = Bytes::copy_from_slice(key);
        if let Some(migration) = self.migration {
            return Box::pin(self.shared.writes.open_migration(key, size, migration)).await;
        }
        let mode = if self.is_sparing {
            ReserveMode::Sparing
        } else {
            ReserveMode::Arrived
        };
        self.shared
            .writes
            .open_on(key, size, blind, mode, &[], None)
            .await
    }

    async fn reserve(&self, write: WriteId, bytes: u64) -> Result<u64, Error> {
        self.shared.writes.ensure_capacity(write, bytes).await
    }

    async fn reserve_unused(&self, write: WriteId, bytes: u64) -> Result<u64, Error> {
        self.shared.writes.reserve_free(write, bytes)
    }

    async fn replace(&self, write: WriteId, index: u8) -> Result<Placed, Error> {
        self.shared.writes.substitute(write, index).await
    }

    async fn commit(
        &self,
        write: WriteId,
        size: u64,
        options: &WriteOptions,
    ) -> Result<CommitOutcome<ObjectRef>, Error> {
        self.shared
            .commits
            .commit(write, size, options, &self.held)
            .await
    }

    fn abort(&self, write: WriteId) {
        self.shared.writes.abort(write);
    }
}
