//! Finds the objects that have the bytes of a [listed value](crate::metadata::extent_list).

use std::ops::Range;

use infinicache_engine::Error;

use super::Cache;
use crate::metadata::catalog::{Object, ObjectRef};

/// A range of a listed value, and the object on the nodes that has its bytes.
#[derive(Debug)]
pub(crate) struct StoredExtent {
    /// The offsets in the value.
    pub(crate) range: Range<u64>,
    /// The offset of the first byte in `extent`.
    pub(crate) skip: u64,
    pub(crate) extent: ObjectRef,
}

impl Cache {
    /// Returns the first `limit` extents of `range`. They are consecutive if the list is composed.
    /// An object without a list has none.
    ///
    /// # Errors
    ///
    /// [`Error::Lost`] if one of them is gone.
    pub(crate) fn stored_extents(
        &self,
        object: &Object,
        range: Range<u64>,
        limit: usize,
    ) -> Result<Vec<StoredExtent>, Error> {
        let slices = object.extents().map(|it| it.slices(range, limit));
        let mut stored = Vec::new();
        for slice in slices.unwrap_or_default() {
            let found = self.metadata().find(slice.extent.key());
            stored.push(StoredExtent {
                range: slice.range,
                skip: slice.skip,
                extent: found.ok_or(Error::Lost { have: 0, need: 1 })?,
            });
        }
        Ok(stored)
    }
}
