//! Finds batches of objects for background work.

use std::sync::{Arc, Weak};

use infinicache_objects::{Object, Objects, Prefix};

/// The number of slots examined between yields, and the maximum number of objects in a batch.
const STEP: usize = 256;

/// A batch ends with the object that takes it past this many bytes.
const BATCH_BYTES: u64 = 16 << 20;

/// A cursor into the catalog. Each batch continues after the previous one, so an object that keeps
/// failing does not block the others.
#[derive(Debug, Default)]
pub(crate) struct Scan {
    slot: usize,
    /// The factor by which batches are larger than usual, if it is above 1.
    pub(crate) scale: usize,
}

impl Scan {
    /// Returns the next objects for which `cost` returns a size in bytes. The batch is empty if
    /// there are none. The references are weak, so deleting an object still frees its memory.
    pub(crate) async fn batch(
        &mut self,
        all: &Objects,
        cost: impl Fn(&Object) -> Option<u64>,
    ) -> Vec<Weak<Object>> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        let mut start = Some(self.slot).filter(|&slot| slot > 0);
        let mut end = usize::MAX;
        loop {
            let (objects, next) = all.catalog().walk(&Prefix::default(), self.slot, STEP);
            for object in objects {
                let Some(cost) = cost(&object) else { continue };
                batch.push(Arc::downgrade(&object));
                bytes += cost;
                if bytes >= BATCH_BYTES * self.scale.max(1) as u64 || batch.len() >= STEP {
                    self.slot = object.slot() + 1;
                    return batch;
                }
            }
            self.slot = next.unwrap_or(0);
            match next {
                Some(slot) if slot < end => {}
                None if batch.is_empty() && start.is_some() => end = start.take().unwrap_or(0),
                _ => return batch,
            }
            tokio::task::yield_now().await;
        }
    }
}
