//! Writes and examines the heads that a backlog consists of.

use std::sync::Arc;

use infinicache_engine::{Error, WriteOptions};
use infinicache_wire::{Attributes, Expiry, Version};

use crate::{
    cache::Cache,
    keys::backlog_key::EntryKey,
    metadata::{backlog::Backlog, catalog::Object, extent_list::ExtentList},
};

/// An empty object to store. It never expires.
#[derive(Clone, Default)]
pub(super) struct Head {
    pub(super) list: Option<ExtentList>,
    pub(super) attributes: Attributes,
    /// `None` for a new version.
    pub(super) version: Option<Version>,
    /// The parts and the record of the upload that it completes.
    pub(super) consumed: Vec<Arc<Object>>,
}

impl Head {
    pub(super) async fn store(self, cache: &Cache, key: &[u8]) -> Result<(), Error> {
        let upload = Box::pin(cache.upload_head(key, self.list, Some(&self.attributes))).await?;
        {
            let write = cache
                .writes()
                .open()
                .get(upload.write())
                .ok_or(Error::NoWrite)?;
            let mut state = write.state();
            state.version = self.version;
            state.consumed = self.consumed;
        }
        // In a label, 0 means never. `Expiry::Never` would get the policy's `ttl`.
        let options = WriteOptions {
            expiry: Expiry::At(0),
            ..WriteOptions::default()
        };
        Box::pin(upload.commit(&options)).await.map(drop)
    }
}

/// Stores the entry `key` without content, unless it has left the queue.
pub(super) async fn store_name(
    cache: &Cache,
    backlog: &Backlog,
    key: &EntryKey,
) -> Result<(), Error> {
    let stored = key.encode();
    // The lock orders this before the entry's deletion.
    let held = cache.lock(std::slice::from_ref(&stored)).await;
    if backlog
        .queue()
        .get(key.sequence)
        .is_none_or(|entry| entry.key != *key)
    {
        return Ok(());
    }
    Head::default().store(&held, &stored).await
}

/// Returns the object of an entry, unless that or any of its bytes are lost.
pub(super) fn intact(cache: &Cache, key: &EntryKey) -> Option<Arc<Object>> {
    let object = cache.metadata().entry_object(key)?;
    let slices = object
        .extents()
        .map(|it| it.slices(0..key.size, usize::MAX));
    let mut extents = slices.iter().flatten().map(|it| it.extent.key());
    extents
        .all(|it| cache.metadata().catalog.peek(it).is_some())
        .then_some(object)
}

/// Returns whether all members are leaving, so that none takes new chunks.
pub(super) fn is_pool_stopping(cache: &Cache) -> bool {
    let members = cache.nodes().members().all();
    !members.is_empty() && members.iter().all(|it| it.must_evacuate())
}
