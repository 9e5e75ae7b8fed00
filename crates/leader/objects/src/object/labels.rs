//! What an object has in its labels and in the log, besides its key.
//!
//! Earlier releases drop every object that is stored with attributes. They would take a key of a
//! hidden database for one of database 0, so such a key is always stored with attributes.

use std::sync::LazyLock;

use bytes::Bytes;
use infinicache_keys::{database::Database, role::Role};
use infinicache_membership::label;
use infinicache_wire::Attributes;

use super::{Content, Object};

/// Returns the attributes to store for an object with this key and these attributes.
pub(crate) fn stored_attributes<'a>(
    key: &[u8],
    attributes: Option<&'a Attributes>,
) -> Option<&'a Attributes> {
    static EMPTY: LazyLock<Attributes> = LazyLock::new(Attributes::default);
    attributes.or_else(|| Database::of(key).is_hidden().then(|| &*EMPTY))
}

/// Returns the length in bytes of the label of such an object.
pub(crate) fn label_length(key: &[u8], attributes: Option<&Attributes>) -> usize {
    label::length(key) + label::attributes_length(stored_attributes(key, attributes))
}

/// Returns the label kind for an object with this role and this content.
pub(crate) fn label_kind(role: Role, content: Option<&Content>) -> label::Kind {
    match content {
        Some(Content::Listed(list)) => list.label_kind(),
        Some(Content::Paged(origin)) => match origin.list() {
            Some(list) => label::Kind::Listed(list.clone()),
            None => label::Kind::Paged(origin.record.id.counter),
        },
        _ if role.is_internal() => label::Kind::Internal,
        _ => label::Kind::Value,
    }
}

/// Marks the `label` of an object that an earlier release must not adopt.
pub(crate) fn guard_label(label: Bytes, role: Role, content: Option<&Content>) -> Bytes {
    match (role, content) {
        (Role::Journal(Some(older)), _) => label::mark(label, older),
        (_, Some(Content::Paged(origin))) if origin.written.is_some() => {
            label::mark(label, label::OlderRelease::Frees)
        }
        _ => label,
    }
}

impl Content {
    /// Returns the number of bytes that it adds to a label.
    pub(crate) fn label_length(&self) -> usize {
        match self {
            Self::Listed(list) => list.label_length(),
            Self::Paged(origin) => origin.list().map_or(0, |list| label::list_length(list)),
            Self::Extent(_) => 0,
        }
    }
}

impl Object {
    /// Returns the attributes for its labels and the log.
    pub(crate) fn stored_attributes(&self) -> Option<&Attributes> {
        stored_attributes(&self.key, self.attributes())
    }

    /// Returns the length of its labels in bytes.
    pub fn label_length(&self) -> usize {
        label_length(&self.key, self.attributes()) + self.content().map_or(0, Content::label_length)
    }

    /// Returns the bytes of node memory that a chunk uses.
    pub fn footprint(&self, index: usize) -> u64 {
        let (bytes, unit) = (self.geometry.chunk_len(index), self.geometry.unit());
        infinicache_wire::footprint(bytes, unit as u64, self.label_length())
    }
}
