//! The writes to [write-back](crate::write_back) buckets, and `IC.BACKLOG`.

use std::sync::Arc;

use bytes::Bytes;
use infinicache_engine::{CommitOutcome, Error, Pool, WriteOptions};
use infinicache_host::clock;
use infinicache_wire::{
    Attributes, Version, WriteId,
    compose::{ComposeReply, Composition, ValueVersion},
    control::CommitReply,
    pages::Offsets,
    write_back::{BacklogReply, BacklogRequest, UNFLUSHED, UNORDERED},
};

use super::Keyspace;
use crate::{
    cache::Cache,
    keys::{backlog_key::bucket_of, database::Database, internal_key::InternalKey},
    metadata::{
        backlog::{
            group::Change,
            queue::{Order, Queue},
        },
        catalog::ObjectRef,
        extent_list::ExtentList,
        extents::{Extent, Slice},
    },
    tiers::belongs_to_origin,
    write_back::{append::append, status::Inquiry},
};

impl Keyspace {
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
        let cache = &self.cache;
        let key = &*self.keys.encode(key);
        let Some(backlog) = &cache.metadata().backlogs.of(key) else {
            return Ok(BacklogReply::Declined);
        };
        let inquiry = Inquiry {
            cache,
            backlog,
            key,
        };
        let reply = match request {
            BacklogRequest::Reserve(claim) => inquiry.reserve(claim).await,
            BacklogRequest::Renew(claim) => inquiry.renew(claim),
            BacklogRequest::Hold { id, since } => inquiry.hold(id, since).await,
            BacklogRequest::Release(claim) => inquiry.release(claim),
            BacklogRequest::Admit(size) => inquiry.admit(size),
            BacklogRequest::AdmitPart(size) => inquiry.admit_part(size),
            BacklogRequest::Delete(version) => {
                self.delete_back(key, version, Order::Strict).await?
            }
            BacklogRequest::DeleteUnordered(version) => {
                self.delete_back(key, version, Order::UnorderedDelete)
                    .await?
            }
            BacklogRequest::Acknowledge(version) => inquiry.acknowledge(version)?,
            BacklogRequest::Bypass(reason) => {
                cache
                    .metrics()
                    .write_back
                    .count_write(&backlog.bucket, Some(reason));
                inquiry.bypass(cache.next_version())
            }
            BacklogRequest::BypassAfter(version) => inquiry.bypass(version),
            BacklogRequest::Flush(Some(before))
                if before.epoch != cache.epoch()
                    && cache.metrics().recovery().has_restarted_empty() =>
            {
                let text = "the cache has restarted empty, so its unflushed writes are lost";
                return Err(Error::Refused(text.into()));
            }
            BacklogRequest::Flush(before) => {
                inquiry.flush(before.unwrap_or_else(|| cache.next_version()))
            }
            BacklogRequest::List(after) => inquiry.list(after),
            BacklogRequest::GiveUp(request) => inquiry.decide(|queue| queue.give_up(&request))?,
            BacklogRequest::SkipLost => inquiry.accept_losses(Queue::skip_lost)?,
            BacklogRequest::DiscardHeld => inquiry.accept_losses(Queue::discard_held)?,
        };
        // A newer leader may have more entries.
        cache.confirm_lease().await.map(|()| reply)
    }

    /// Returns the extent for a write of a stored key, if that is written back.
    pub(super) fn new_unflushed(&self, key: &[u8]) -> Option<Arc<Extent>> {
        let metadata = self.cache.metadata();
        metadata.backlog_for_writes(key)?;
        let id = self.cache.next_version();
        let stored = InternalKey::Extent(Bytes::copy_from_slice(key), id).encode();
        Some(metadata.extents.add(stored, Some(id)))
    }

    /// Commits the result of [`Self::new_unflushed`], and then its entry.
    pub(super) async fn commit_back(
        &self,
        write: WriteId,
        extent: Arc<Extent>,
        size: u64,
        options: &WriteOptions,
        attributes: Option<&Attributes>,
    ) -> Result<CommitReply, Error> {
        let cache = &self.cache;
        let attributes = of_gateway(attributes)?;
        let Some(InternalKey::Extent(owner, began)) = InternalKey::decode(extent.key()) else {
            return Err(Error::NoWrite);
        };
        cache.write_as_extent(write, &extent)?;
        let slices = vec![Slice {
            range: 0..size,
            extent,
            skip: 0,
        }];
        // A list keeps the extent from being evicted.
        let _list =
            ExtentList::compose(&cache.metadata().extents, &owner, slices.clone(), &[], None);
        let stored = cache.commit(write, size, &WriteOptions::default()).await?;
        if !matches!(stored, CommitOutcome::Stored { .. }) {
            return Ok(stored.into());
        }
        let held = cache.lock(std::slice::from_ref(&owner)).await;
        let change = Change {
            owner,
            began,
            slices: slices.into_iter().filter(|_| size > 0).collect(),
            attributes,
            ..Change::default()
        };
        let version = self.append_if(held, change, options).await?;
        Ok(version.map_or(CommitReply::ConditionFailed, |version| {
            CommitReply::Stored { version }
        }))
    }

    /// Like [`Self::compose`], for a stored key that is written back.
    pub(super) async fn compose_back(
        &self,
        owner: &[u8],
        composition: &Composition,
        options: &WriteOptions,
        attributes: Option<&Attributes>,
    ) -> Result<ComposeReply, Error> {
        let metadata = self.cache.metadata();
        let uploads = self.keys.with_database(Database::UPLOADS);
        let mut change = Change {
            owner: Bytes::copy_from_slice(owner),
            began: self.cache.next_version(),
            attributes: of_gateway(attributes)?,
            ..Change::default()
        };
        let mut locked = vec![change.owner.clone()];
        let (keys, sources) = match composition {
            Composition::Parts {
                record,
                prefix,
                parts,
            } => {
                change.upload = vec![uploads.encode_owned(record), uploads.encode_owned(prefix)];
                locked.push(change.upload[0].clone());
                (&uploads, &parts[..])
            }
            // The extents of another bucket have its policy.
            Composition::Copy(source)
                if bucket_of(&self.keys.encode(&source.key)) == bucket_of(owner) =>
            {
                (&self.keys, std::slice::from_ref(source))
            }
            _ => return Ok(ComposeReply::MustCopy),
        };
        let held = self.cache.lock(&locked).await;
        let find = |source: &ValueVersion| {
            let found = metadata.peek_written(&keys.encode(&source.key));
            found.filter(|it| it.0.value_version() == source.version)
        };
        let record = locked.get(1).map(|it| metadata.peek(it));
        let found: Option<Vec<_>> = sources.iter().map(find).chain(record).collect();
        let Some(found) = found else {
            return held
                .confirm_lease()
                .await
                .map(|()| ComposeReply::SourceChanged);
        };
        for ObjectRef(source) in found.iter().filter(|it| it.size() > 0) {
            match metadata.catalog.shared_slices(source, 0..source.size()) {
                Some(slices) => change.slices.extend(slices),
                None => return Ok(ComposeReply::MustCopy),
            }
        }
        if !change.upload.is_empty() {
            change.consumed = found.into_iter().map(|it| it.0).collect();
        }
        let version = self.append_if(held, change, options).await?;
        Ok(version.map_or(ComposeReply::ConditionFailed, |version| {
            ComposeReply::Stored { version }
        }))
    }

    async fn delete_back(
        &self,
        key: &[u8],
        replaces: Option<Version>,
        order: Order,
    ) -> Result<BacklogReply, Error> {
        let change = Change {
            owner: Bytes::copy_from_slice(key),
            began: self.cache.next_version(),
            is_delete: true,
            order,
            attributes: Attributes::new([(UNFLUSHED, "")]).expect("the name is valid"),
            ..Change::default()
        };
        let options = WriteOptions {
            replaces,
            ..WriteOptions::default()
        };
        let held = self.cache.lock(std::slice::from_ref(&change.owner)).await;
        self.append_if(held, change, &options)
            .await
            .map(BacklogReply::Deleted)
    }

    /// Commits `change`, unless its object in the backlog or else at the origin fails `options`.
    async fn append_if(
        &self,
        held: Cache,
        mut change: Change,
        options: &WriteOptions,
    ) -> Result<Option<Version>, Error> {
        if change.attributes.get(UNFLUSHED) == Some(UNORDERED) {
            change.order = Order::UnorderedWrite;
        }
        let key = &change.owner;
        let backlog = held
            .metadata()
            .backlog_for_writes(key)
            .ok_or(Error::NoWrite)?;
        if options.condition.is_some() || options.replaces.is_some() {
            if backlog.bypasses.lock().contains(key, clock::now()) {
                let text = "another write of the key is on its way to the origin";
                return Err(Error::Unreachable(text.into()));
            }
            let current = self.tiers.resolve(&held, key, None, Offsets::NONE).await?;
            let version = current.map(|it| it.0.value_version());
            if !options.condition_holds(version.is_some())
                || options.replaces.is_some_and(|it| Some(it) != version)
            {
                return held.confirm_lease().await.map(|()| None);
            }
        }
        // An event loop polls this future once, and must not get the commit's task.
        tokio::task::yield_now().await;
        append(held, backlog, change).await.map(Some)
    }
}

/// Returns the attributes of a writer that will ask before it acknowledges, and refuses any other.
fn of_gateway(attributes: Option<&Attributes>) -> Result<Attributes, Error> {
    let marked = attributes.filter(|it| it.get(UNFLUSHED).is_some());
    marked.cloned().ok_or_else(belongs_to_origin)
}
