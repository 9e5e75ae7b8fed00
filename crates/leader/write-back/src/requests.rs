//! Answers `IC.BACKLOG`, and commits the writes of gateways.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::Bytes;
use infinicache_engine::{CommitOutcome, Error, Pool, WriteOptions};
use infinicache_host::{boxed, clock, fail_point};
use infinicache_objects::{
    Database, Extent, InternalKey, Namespace, ObjectRef, Objects, Slice, belongs_to_origin,
    bucket_of,
};
use infinicache_wire::{
    Attributes, Version, WriteId,
    compose::{ComposeReply, Composition, ValueVersion},
    control::CommitReply,
    pages::Offsets,
    write_back::{BacklogReply, BacklogRequest, Purpose, UNFLUSHED, UNORDERED},
};

use crate::{
    append::append,
    backlog::{
        group::Change,
        queue::{Order, Queue},
    },
    status::Inquiry,
    write_back::WriteBack,
};

impl WriteBack {
    /// Answers `IC.BACKLOG` for a stored key.
    ///
    /// # Errors
    ///
    /// Fails if a delete does, or if a write that waits for its flush has failed.
    #[boxed]
    pub async fn answer(
        &self,
        caller: &Objects,
        key: &[u8],
        request: BacklogRequest,
    ) -> Result<BacklogReply, Error> {
        let cache = &self.with(caller.clone());
        let backlog = cache.shared.backlogs.of(key);
        // A write-through bucket has claims too.
        let backlog = match (&request, &backlog) {
            (BacklogRequest::BypassInOrder(bypass), _) => {
                return cache.bypass_in_order(key, *bypass).await;
            }
            (BacklogRequest::Release(claim), _) if claim.purpose == Purpose::Through => {
                cache.end_claim(key, claim.id).await;
                return Ok(BacklogReply::Ready);
            }
            (BacklogRequest::Hold { id, .. }, None) => {
                cache.renew_claim(key, *id);
                return Ok(BacklogReply::Declined);
            }
            (_, None) => return Ok(BacklogReply::Declined),
            (_, Some(backlog)) => backlog,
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
                cache.delete_back(key, version, Order::Strict).await?
            }
            BacklogRequest::DeleteUnordered(version) => {
                cache
                    .delete_back(key, version, Order::UnorderedDelete)
                    .await?
            }
            BacklogRequest::Acknowledge(version) => inquiry.acknowledge(version)?,
            BacklogRequest::Bypass(reason) => {
                cache
                    .shared
                    .metrics
                    .count_write(&backlog.bucket, Some(reason));
                inquiry.bypass(cache.objects.next_version())
            }
            BacklogRequest::BypassAfter(version) => inquiry.bypass(version),
            BacklogRequest::BypassInOrder(_) => unreachable!("it needs no backlog"),
            BacklogRequest::Flush(Some(before))
                if before.epoch != cache.objects.epoch()
                    && cache.shared.has_restarted_empty.load(Relaxed) =>
            {
                let text = "the cache has restarted empty, so its unflushed writes are lost";
                return Err(Error::Refused(text.into()));
            }
            BacklogRequest::Flush(before) => {
                inquiry.flush(before.unwrap_or_else(|| cache.objects.next_version()))
            }
            BacklogRequest::List(after) => inquiry.list(after),
            BacklogRequest::GiveUp(request) => inquiry.decide(|queue| queue.give_up(&request))?,
            BacklogRequest::SkipLost => inquiry.accept_losses(Queue::skip_lost)?,
            BacklogRequest::DiscardHeld => inquiry.accept_losses(Queue::discard_held)?,
        };
        // A newer leader may have more entries.
        cache.objects.confirm_lease().await.map(|()| reply)
    }

    /// Commits the write of `extent`, and then the entry that lists it.
    #[boxed]
    pub async fn commit(
        &self,
        caller: &Objects,
        write: WriteId,
        extent: Arc<Extent>,
        size: u64,
        options: &WriteOptions,
        attributes: Option<&Attributes>,
    ) -> Result<CommitReply, Error> {
        let cache = &self.with(caller.clone());
        let attributes = of_gateway(attributes)?;
        let Some(InternalKey::Extent(owner, began)) = InternalKey::decode(extent.key()) else {
            return Err(Error::NoWrite);
        };
        cache.objects.writes().write_as_extent(write, &extent)?;
        let slices = vec![Slice {
            range: 0..size,
            extent,
            skip: 0,
        }];
        // A list keeps the extent from being evicted.
        let _list = cache
            .objects
            .list_extents(&owner, slices.clone(), &[], None);
        let stored = cache
            .objects
            .commit(write, size, &WriteOptions::default())
            .await?;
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

    /// Like [`Objects::compose`], for a stored key that is written back.
    #[boxed]
    pub async fn compose(
        &self,
        caller: &Objects,
        keys: &Namespace,
        owner: &[u8],
        composition: &Composition,
        options: &WriteOptions,
        attributes: Option<&Attributes>,
    ) -> Result<ComposeReply, Error> {
        let uploads = keys.with_database(Database::UPLOADS);
        let mut change = Change {
            owner: Bytes::copy_from_slice(owner),
            began: self.objects.next_version(),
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
                if bucket_of(&keys.encode(&source.key)) == bucket_of(owner) =>
            {
                (keys, std::slice::from_ref(source))
            }
            _ => return Ok(ComposeReply::MustCopy),
        };
        let held = self.with(caller.lock(&locked).await);
        let find = |source: &ValueVersion| {
            let found = self.peek_written(&keys.encode(&source.key));
            found.filter(|it| it.value_version() == source.version)
        };
        let record = locked.get(1).map(|it| self.objects.peek(it));
        let found: Option<Vec<_>> = sources.iter().map(find).chain(record).collect();
        let Some(found) = found else {
            return held
                .objects
                .confirm_lease()
                .await
                .map(|()| ComposeReply::SourceChanged);
        };
        for ObjectRef(source) in found.iter().filter(|it| it.size() > 0) {
            match self.objects.shared_slices(source, 0..source.size()) {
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
            began: self.objects.next_version(),
            is_delete: true,
            order,
            attributes: Attributes::new([(UNFLUSHED, "")]).expect("the name is valid"),
            ..Change::default()
        };
        let options = WriteOptions {
            replaces,
            ..WriteOptions::default()
        };
        let held = self.lock(std::slice::from_ref(&change.owner)).await;
        let version = self.append_if(held, change, &options).await?;
        // The client may be repeating a delete that has not been acknowledged.
        let earlier = || {
            self.unflushed_delete(key)
                .filter(|_| !fail_point("repeated_delete_waits_for_flush"))
        };
        Ok(BacklogReply::Deleted(version.or_else(earlier)))
    }

    /// Commits `change`, unless its object in the backlog or else at the origin fails `options`.
    async fn append_if(
        &self,
        held: Self,
        mut change: Change,
        options: &WriteOptions,
    ) -> Result<Option<Version>, Error> {
        if change.attributes.get(UNFLUSHED) == Some(UNORDERED) {
            change.order = Order::UnorderedWrite;
        }
        let key = &change.owner;
        let backlog = held.backlog_for_writes(key).ok_or(Error::NoWrite)?;
        if options.condition.is_some() || options.replaces.is_some() {
            if self.bypasses().contains(key, clock::now()) {
                let text = "another write of the key is on its way to the origin";
                return Err(Error::Unreachable(text.into()));
            }
            held.objects.until_logged(key).await?;
            let current = self
                .resolve(&held.objects, key, None, Offsets::NONE)
                .await?;
            let version = current.map(|it| it.value_version());
            if !options.condition_holds(version.is_some())
                || options.replaces.is_some_and(|it| Some(it) != version)
            {
                return held.objects.confirm_lease().await.map(|()| None);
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
