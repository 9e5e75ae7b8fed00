//! The attributes that an object has in its labels and in the log.
//!
//! Earlier releases drop every object that is stored with attributes. They would take a key of a
//! hidden database for one of database 0, so such a key is always stored with attributes.

use std::sync::LazyLock;

use infinicache_membership::label;
use infinicache_wire::Attributes;

use crate::keys::database::Database;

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
