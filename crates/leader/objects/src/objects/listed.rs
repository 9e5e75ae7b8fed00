//! Stores and merges [listed values](crate::object::extent_list).

use std::slice;

use bytes::Bytes;
use infinicache_engine::{Error, Upload};
use infinicache_host::boxed;
use infinicache_wire::Attributes;

use super::{Objects, value_reader::ValueReader};
use crate::object::{Content, ExtentList, ObjectRef};

impl Objects {
    /// Returns the upload whose commit makes `list` the value of `key`. Without a list, the value
    /// is empty.
    #[boxed]
    pub async fn upload_head(
        &self,
        key: &[u8],
        list: Option<ExtentList>,
        attributes: Option<&Attributes>,
    ) -> Result<Upload<Self>, Error> {
        let upload = self.upload(key, 0, false, Bytes::new()).await?;
        let (write, content) = (upload.write(), list.map(Content::Listed));
        self.writes().set_content(write, content).await?;
        self.writes().set_attributes(write, 0, attributes).await?;
        Ok(upload)
    }

    /// Returns the value of `key` as a single object, for a client that cannot read extents.
    ///
    /// Merging keeps the version, the attributes and the expiry.
    ///
    /// # Errors
    ///
    /// Fails if the extents cannot be read or the result cannot be stored. The value is unchanged.
    #[boxed]
    pub async fn merge_extents(&self, key: &Bytes) -> Result<Option<ObjectRef>, Error> {
        let held = self.lock(slice::from_ref(key)).await;
        let found = self.shared.metadata.peek(key);
        let Some(ObjectRef(head)) = found.as_ref().filter(|it| it.extents().is_some()) else {
            return Ok(found);
        };
        let Ok(reader) = ValueReader::new(self, head, 0..head.size()) else {
            drop(held);
            self.shared.holders.drop_incomplete(head);
            let found = self.shared.metadata.peek(key);
            return Ok(found.filter(|it| it.extents().is_none()));
        };
        let upload = held.upload(key, head.size(), false, reader.into_source());
        held.commit_in_place(upload.await?, head).await?;
        Ok(self.shared.metadata.peek(key))
    }
}
