//! Shows readers the unflushed writes instead of what the origin has.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_host::fail_point;
use infinicache_objects::{Object, ObjectRef, Objects};
use infinicache_read_through::OriginSource;
use infinicache_wire::{Version, pages::Offsets};

use crate::{
    backlog::{
        Backlog, VANISHED,
        queue::{Entry, Queue, State},
    },
    keys::{EntryKey, entry_owner},
    write_back::WriteBack,
};

/// The number of unflushed writes that are visited while their queue is locked.
const WRITE_BATCH: usize = 64;

/// The visible state of a key whose last write or delete is still in a backlog.
pub struct VisibleWrite {
    /// `None` if the key is deleted, or its write is lost.
    pub value: Option<ObjectRef>,
    /// True if the origin has it already.
    pub is_flushed: bool,
}

/// Returns the stored key under which clients find `object`, which differs from its own for an unflushed write.
pub fn value_key(object: &Object) -> &[u8] {
    entry_owner(object.key()).unwrap_or(object.key())
}

impl WriteBack {
    /// Turns the catalog's result for a stored key into one that a client may see: its unflushed write, or else the result of
    /// [`ReadThrough::resolve`](infinicache_read_through::ReadThrough::resolve).
    pub async fn resolve(
        &self,
        caller: &Objects,
        key: &[u8],
        mut found: Option<ObjectRef>,
        offsets: Offsets,
    ) -> Result<Option<ObjectRef>, Error> {
        if self.shared.backlogs.of(key).is_some() {
            if let Some(written) = self.read_unflushed(key)? {
                if let Some(ObjectRef(head)) = &written {
                    head.reference_bit().set_read();
                }
                return Ok(written);
            }
            // A flush may have ended since the caller looked.
            found = self.objects.find(key);
        }
        self.shared
            .read_through
            .resolve(caller, key, found, offsets)
            .await
    }

    /// Returns whether the writes of a stored key are written back.
    pub fn takes_writes(&self, key: &[u8]) -> bool {
        self.backlog_for_writes(key).is_some()
    }

    /// Returns the origin of a stored key and its name there, if that origin accepts writes.
    pub(crate) fn writable_origin<'a>(&self, key: &'a [u8]) -> Option<(OriginSource, &'a [u8])> {
        self.shared
            .sources
            .of(key)
            .filter(|it| it.0.origin().supports_writes())
    }

    /// Returns the backlog that takes the writes of a stored key, if they are written back.
    pub(crate) fn backlog_for_writes(&self, key: &[u8]) -> Option<Arc<Backlog>> {
        let backlog = self
            .shared
            .backlogs
            .of(key)
            .filter(|it| it.options.is_some())?;
        self.writable_origin(key)?;
        (!self.objects.has_ended(key)).then_some(backlog)
    }

    /// Returns the head of an entry, unless only its name is left.
    pub(crate) fn entry_object(&self, key: &EntryKey) -> Option<Arc<Object>> {
        let object = self.objects.stored(&key.encode());
        object.filter(|it| it.size() == key.size && it.attributes().is_some())
    }

    /// Returns the entry that readers get for the key of its `latest` one, or `None` for the origin's.
    ///
    /// An unacknowledged entry without content was lost or given up. The flusher drops it only at its
    /// next tick, and until then it must not hide an acknowledged version.
    pub(crate) fn visible_entry<'a>(
        &self,
        queue: &'a Queue,
        latest: &'a Entry,
    ) -> Option<&'a Entry> {
        let is_visible = |entry: &Entry| match entry.state {
            State::Abandoned => false,
            State::Lost => true,
            _ if entry.is_released => false,
            _ => !entry.is_through || self.entry_object(&entry.key).is_some(),
        };
        if is_visible(latest) {
            return Some(latest);
        }
        queue
            .entries()
            .rfind(|entry| entry.key.owner == latest.key.owner && is_visible(entry))
    }

    /// Returns what readers get for `entry`. The caller must have locked its queue.
    pub(crate) fn entry_value(&self, entry: &Entry) -> Option<ObjectRef> {
        let has_value = !entry.key.is_delete && entry.state != State::Lost;
        self.entry_object(&entry.key)
            .filter(|_| has_value)
            .map(ObjectRef)
    }

    /// Returns what the last unflushed write or delete has made of a stored key, if it has one.
    ///
    /// # Errors
    ///
    /// Fails if the head of that write has just vanished. The origin may have it, or still get it, so the key must
    /// not appear deleted.
    pub(crate) fn read_unflushed(&self, key: &[u8]) -> Result<Option<Option<ObjectRef>>, Error> {
        let backlog = self.shared.backlogs.of(key);
        let Some(backlog) = backlog.filter(|_| !fail_point("reads_see_the_backlog")) else {
            return Ok(None);
        };
        let queue = backlog.queue();
        let latest = queue.latest(key);
        let Some(entry) = latest.and_then(|latest| self.visible_entry(&queue, latest)) else {
            return Ok(None);
        };
        let value = self.entry_value(entry);
        if value.is_none() && !entry.is_absent() && !fail_point("vanished_write_is_not_absent") {
            return Err(Error::Unreachable(VANISHED.into()));
        }
        Ok(Some(value))
    }

    /// Returns what the last unflushed write or delete has made of a stored key, if it has one. A write whose head has
    /// just vanished has no value, so use this only where that means no more than that nothing is cached.
    pub fn unflushed(&self, key: &[u8]) -> Option<Option<ObjectRef>> {
        self.read_unflushed(key).unwrap_or(Some(None))
    }

    /// Returns the version of the delete in the backlog that hides a stored key, if there is one.
    pub(crate) fn unflushed_delete(&self, key: &[u8]) -> Option<Version> {
        let backlog = self.shared.backlogs.of(key)?;
        let queue = backlog.queue();
        let entry = self.visible_entry(&queue, queue.latest(key)?)?;
        entry.key.is_delete.then_some(entry.key.version)
    }

    /// Like [`Objects::peek`], but prefers an unflushed write.
    pub fn peek_written(&self, key: &[u8]) -> Option<ObjectRef> {
        self.unflushed(key)
            .unwrap_or_else(|| self.objects.peek(key))
    }

    /// Returns the unflushed writes by the rest of their keys. A delete has no size.
    pub fn unflushed_sizes(&self, stored_prefix: &[u8]) -> BTreeMap<String, Option<u64>> {
        let mut sizes = BTreeMap::new();
        let Some(backlog) = self.shared.backlogs.of(stored_prefix) else {
            return sizes;
        };
        let queue = backlog.queue();
        for entry in queue.latest_from(stored_prefix) {
            let Some(rest) = entry.key.owner.strip_prefix(stored_prefix) else {
                break;
            };
            let Some(entry) = self.visible_entry(&queue, entry) else {
                continue;
            };
            // Not by its head: if that has just vanished, the origin may have the write, or still get it.
            let exists = !entry.is_absent();
            sizes.insert(
                String::from_utf8_lossy(rest).into_owned(),
                exists.then_some(entry.key.size),
            );
        }
        sizes
    }

    /// Returns what readers get for a stored key, unless that is the origin's object.
    pub fn visible_write(&self, key: &[u8]) -> Option<VisibleWrite> {
        let backlog = self.shared.backlogs.of(key)?;
        let queue = backlog.queue();
        self.describe(&queue, queue.latest(key)?)
    }

    /// Calls `visit` with each stored key that [`Self::visible_write`] has a result for. Writes continue meanwhile.
    pub fn for_each_write(&self, mut visit: impl FnMut(&Bytes, VisibleWrite)) {
        for backlog in self.shared.backlogs.all() {
            let mut next = Some(Bytes::new());
            while let Some(start) = next {
                let queue = backlog.queue();
                let mut entries = queue.latest_from(&start);
                for latest in entries.by_ref().take(WRITE_BATCH) {
                    if let Some(write) = self.describe(&queue, latest) {
                        visit(&latest.key.owner, write);
                    }
                }
                next = entries.next().map(|entry| entry.key.owner.clone());
                drop(entries);
                // The next batch locks again at once, which could starve the writers.
                parking_lot::MutexGuard::unlock_fair(queue);
            }
        }
    }

    fn describe(&self, queue: &Queue, latest: &Entry) -> Option<VisibleWrite> {
        let entry = self.visible_entry(queue, latest)?;
        Some(VisibleWrite {
            value: self.entry_value(entry),
            is_flushed: matches!(entry.state, State::Published(_)),
        })
    }
}

#[cfg(test)]
mod tests {
    use infinicache_engine::Pool;
    use infinicache_objects::fixture::OneNode;
    use infinicache_pages::Pages;
    use infinicache_parking::Parking;
    use infinicache_read_through::{OriginOwner, ReadThrough, ReadThroughParts};
    use infinicache_transfers::Transfers;
    use infinicache_wire::{Version, write_back::WriteBackOptions};

    use super::*;
    use crate::backlog::Backlogs;

    /// Returns the write-back of a cache with the one bucket `saves`.
    fn write_back(node: &OneNode) -> WriteBack {
        let nodes = &node.pool.nodes;
        let transfers = Transfers::new(1 << 20, nodes.clone());
        let pages = Pages::new(node.cache.budget().clone());
        let parking = Parking::new(
            node.cache.clone(),
            nodes.clone(),
            &node.parts,
            Arc::default(),
            pages.clone(),
            Default::default(),
        );
        let parts = ReadThroughParts {
            owner: &OriginOwner::new(Arc::default(), Arc::default()),
            nodes: nodes.clone(),
            transfers: transfers.clone(),
            parking,
            pages,
            objects: &node.parts,
            collections: &[],
            written_back: Vec::new(),
        };
        let read_through = ReadThrough::new(node.cache.clone(), parts);
        let backlogs = Backlogs::new(&[("saves".into(), WriteBackOptions::default())], 1);
        WriteBack::new(
            node.cache.clone(),
            &node.parts,
            Arc::new(backlogs),
            nodes.clone(),
            transfers,
            read_through,
            Arc::default(),
        )
    }

    #[tokio::test]
    async fn write_whose_head_has_vanished_is_not_listed_as_deleted() {
        let node = OneNode::new().await;
        let cache = write_back(&node);
        let entry = |owner: &'static str, sequence| {
            Entry::new(EntryKey {
                owner: owner.into(),
                sequence,
                size: 7,
                version: Version {
                    epoch: 1,
                    counter: sequence,
                },
                ..EntryKey::default()
            })
        };
        let mut deleted = entry("saves/deleted", 1);
        deleted.key.is_delete = true;
        let mut lost = entry("saves/lost", 2);
        lost.state = State::Lost;
        // The catalog has no head for this entry, and the flusher has yet to notice that.
        let vanished = entry("saves/vanished", 3);
        let backlog = cache.shared.backlogs.of(b"saves/").unwrap();
        for entry in [deleted, lost, vanished] {
            backlog.change(|queue| queue.push(entry));
        }

        let sizes = cache.unflushed_sizes(b"saves/");
        assert_eq!(sizes["deleted"], None);
        assert_eq!(sizes["lost"], None);
        assert_eq!(sizes["vanished"], Some(7));
    }
}
