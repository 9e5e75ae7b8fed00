//! Migration: rewrites a value on another class of nodes or with another code.
//!
//! The value is read as usual, and the copy replaces it only if it is still current. The copy keeps
//! the version, expiry, attributes and backup, so clients see no change. A new leader that finds both may use
//! either. A head is rewritten without its extents, which migrate by themselves.

use std::sync::Arc;

use infinicache_engine::{Error, Upload};
use infinicache_host::boxed;
use infinicache_objects::{Migration, Object, ObjectRef, Objects, ValueReader};
use infinicache_wire::{NodeClass, transfers::Task};
use tracing::{Instrument, debug_span};

use crate::dispatch::{Demand, Transfers};

impl Transfers {
    /// Rewrites `object` on nodes of `class`, with the widest code that they allow. Returns whether the
    /// copy replaced it.
    ///
    /// # Errors
    ///
    /// Fails if the value cannot be read or written, or would lose parity. It is unchanged in that case.
    pub async fn migrate(
        &self,
        objects: &Objects,
        object: &Arc<Object>,
        class: NodeClass,
    ) -> Result<bool, Error> {
        let is_optional = false;
        self.run(objects, object, Migration { class, is_optional })
            .await
    }

    /// Like [`Self::migrate`], but evicts nothing.
    ///
    /// # Errors
    ///
    /// Like [`Self::migrate`], and [`Error::OutOfMemory`] if there is no free space for a second copy.
    pub async fn reencode_in_free_space(
        &self,
        objects: &Objects,
        object: &Arc<Object>,
        class: NodeClass,
    ) -> Result<bool, Error> {
        let is_optional = true;
        self.run(objects, object, Migration { class, is_optional })
            .await
    }

    #[boxed]
    async fn run(
        &self,
        objects: &Objects,
        object: &Arc<Object>,
        migration: Migration,
    ) -> Result<bool, Error> {
        let class = migration.class;
        if object.is_dead() {
            return Ok(false);
        }
        let (from, size) = (objects.class_of(object), object.stored_size());

        let target = objects.for_migration(migration);
        let span = debug_span!("migration", write = %object.write(), size, %class);
        let sending = Box::pin(self.copy(objects, &target, object)).instrument(span);
        let pressure = self.pressures.of(from);
        // Reading pins the object, so give up if a write to its class finds nothing else to evict.
        let upload = tokio::select! {
            biased;
            upload = sending => upload?,
            () = pressure.blocked.notified(), if from != class || migration.is_optional => return Ok(false),
        };
        let is_moved = objects.commit_in_place(upload, object).await?;
        if is_moved && from != class {
            self.metrics.migrated(from < class);
        }
        Ok(is_moved)
    }

    /// Sends the bytes of `object` to a new write of `target`.
    async fn copy(
        &self,
        objects: &Objects,
        target: &Objects,
        object: &Arc<Object>,
    ) -> Result<Upload<Objects>, Error> {
        let size = object.stored_size();
        let in_leader = Box::pin(async {
            let source = ValueReader::new(objects, object, 0..size)?.into_source();
            target.store(object.key(), size, source).await
        });
        if !objects.is_bulk(size) {
            return in_leader.await;
        }
        let mut permit = self.acquire(Demand::POOL).await;
        let task = |write| Task::Rewrite {
            source: objects.locate_chunks(&ObjectRef(object.clone())),
            write,
        };
        let upload = match self
            .delegate_write(target, &mut permit, object.key(), size, task)
            .await?
        {
            Some(upload) => upload,
            None => {
                permit = permit.for_leader().await;
                in_leader.await?
            }
        };
        permit.succeed(size);
        Ok(upload)
    }
}
