//! Keeps small values from crowding the disks.
//!
//! A disk node has the label of each chunk in its memory, so it is also full at a number of chunks. Values of 100 bytes
//! reach that with a few percent of the disk, and each further one would evict a page of a model. So they take only free
//! space there, and only a share of the chunks. The others stay in memory, where they cost little.

use infinicache_engine::Error;
use infinicache_host::fail_point;

use super::Writes;
use crate::{capacity::open_writes::OpenWrite, loss::whole_value_size, object::Object};

/// Small values may have one in this many chunks of a class. With the memory that `up` and the operator give a disk node,
/// the others are enough to fill its disk with pages.
const SHARE_DIVISOR: u64 = 8;

impl Writes {
    /// Returns whether `object` is a small value, which displaces nothing on disk.
    pub fn is_small_value(&self, object: &Object) -> bool {
        let retention = self.deletes.metadata.catalog.retention();
        retention
            .base_loss(object)
            .is_small_value(object.value_size())
    }

    /// Restricts a write outside memory to free space, if it brings a small value there.
    ///
    /// # Errors
    ///
    /// [`Error::OutOfMemory`] if small values have used up their share of its class.
    pub(super) fn limit_small_value(&self, write: &mut OpenWrite) -> Result<(), Error> {
        let catalog = &self.deletes.metadata.catalog;
        let level = write.class.level();
        let is_limited = match (write.migration, write.size) {
            // By the object, because a head is empty whatever the size of its value. One that is on this level already
            // adds no chunks, and must be repaired like any other.
            (Some(_), _) => catalog.peek(&write.key).is_some_and(|object| {
                self.is_small_value(&object) && object.residence.level_on_nodes() != Some(level)
            }),
            // A write must not be refused while the disks have room. It overflows only if memory has nothing to evict, and
            // the room that the cache states for what is never evicted includes the disks.
            (None, Some(size)) => {
                let loss = self.reservations.loss_of(write);
                let overflows = || self.placement.classes_for(&write.key)[0] < write.class;
                loss.is_small_value(whole_value_size(write.role, size))
                    && !loss.is_kept()
                    && !overflows()
            }
            (None, None) => false,
        };
        if !is_limited || fail_point("small_values_displace_nothing") {
            return Ok(());
        }
        write.is_optional = true;
        let members = self.deletes.quorum.members.all();
        let of_level = members.iter().filter(|it| it.class.level() == level);
        let max_chunks: Option<u64> = of_level.map(|it| it.memory.max_chunks()).sum();
        if max_chunks.is_some_and(|max| catalog.small_chunks(level) >= max / SHARE_DIVISOR) {
            let text = "small values have used up their share of the disks' chunks";
            return Err(Error::OutOfMemory(text.into()));
        }
        Ok(())
    }
}
