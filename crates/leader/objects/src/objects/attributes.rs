//! Gives open writes what their labels store besides the key: attributes and content.

use std::sync::Arc;

use infinicache_engine::Error;
use infinicache_wire::{Attributes, WriteId, inventory::MAX_LABEL};

use super::open::Writes;
use crate::object::{Content, Extent, labels::label_length};

impl Writes {
    /// Makes an empty write the head of `content`, and reserves space for its label.
    ///
    /// # Errors
    ///
    /// [`Error::OutOfMemory`] if the members have no space.
    pub async fn set_content(&self, id: WriteId, content: Option<Content>) -> Result<(), Error> {
        let write = self.open.get(id).ok_or(Error::NoWrite)?;
        write.set_content(&mut write.state(), content);
        self.ensure_capacity(id, 0).await.map(drop)
    }

    /// Makes the commit of a write of `size` bytes store `attributes`, and reserves space for them.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`] if they do not fit in a label with the key, or differ from those of an
    /// earlier attempt to commit. [`Error::OutOfMemory`] if the members have no space.
    pub async fn set_attributes(
        &self,
        id: WriteId,
        size: u64,
        attributes: Option<&Attributes>,
    ) -> Result<(), Error> {
        let write = self.open.get(id).ok_or(Error::NoWrite)?;
        let attributes = attributes.filter(|it| !it.is_empty());
        {
            let mut state = write.state();
            if state.attributes.as_ref() == attributes {
                return Ok(());
            } else if state.finishing {
                let text = "the attributes differ from those of an earlier commit of this write";
                return Err(Error::Refused(text.into()));
            } else if label_length(&write.key, attributes) > MAX_LABEL {
                let text = "the key is too long for a value with these attributes";
                return Err(Error::Refused(text.into()));
            }
            write.set_attributes(&mut state, attributes.cloned());
        }
        self.ensure_capacity(id, size).await.map(drop)
    }

    /// Makes the commit of an open write store the object of `extent`.
    pub fn write_as_extent(&self, write: WriteId, extent: &Arc<Extent>) -> Result<(), Error> {
        let write = self.open.get(write).ok_or(Error::NoWrite)?;
        write.state().content = Some(Content::Extent(Arc::downgrade(extent)));
        Ok(())
    }
}
