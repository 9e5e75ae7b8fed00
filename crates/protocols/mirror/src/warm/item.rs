//! An entry of a listing or a manifest.

use std::sync::Arc;

use http::HeaderMap;

use super::client::WarmError;

/// The maximum memory for the items of one model or image. It is enough for about 350,000 files.
const MAX_BYTES: usize = 128 << 20;

/// A file or a blob to download.
#[derive(Debug)]
pub struct Item {
    /// The file's path or the blob's digest.
    pub name: String,
    /// The size in bytes.
    pub size: u64,
    /// The digest of its content as `ALGORITHM:HEX`, if the listing has one.
    pub digest: Option<String>,
    pub(super) target: String,
    pub(super) headers: Arc<HeaderMap>,
}

impl Item {
    /// Returns the item with the path and query `target`, for a client without logins.
    pub fn at(target: String) -> Self {
        Self {
            name: String::new(),
            size: 0,
            digest: None,
            target,
            headers: Arc::default(),
        }
    }

    /// Returns its path and query at the mirror.
    pub fn target(&self) -> &str {
        &self.target
    }
}

/// A list of items whose memory is limited.
#[derive(Default)]
pub(super) struct Items {
    list: Vec<Item>,
    bytes: usize,
}

impl Items {
    pub(super) fn push(&mut self, item: Item) -> Result<(), WarmError> {
        self.bytes += size_of::<Item>() + item.name.capacity() + item.target.capacity();
        self.bytes += item.digest.as_ref().map_or(0, String::capacity);
        if self.bytes > MAX_BYTES {
            return Err(WarmError::Invalid(
                "its list of files takes more than 128 MiB: name a directory or a pattern",
            ));
        }
        self.list.push(item);
        Ok(())
    }

    /// Returns the items, or fails with the message `if_empty`.
    pub(super) fn finish(self, if_empty: String) -> Result<Vec<Item>, WarmError> {
        if self.list.is_empty() {
            return Err(WarmError::NoMatch(if_empty));
        }
        Ok(self.list)
    }
}
