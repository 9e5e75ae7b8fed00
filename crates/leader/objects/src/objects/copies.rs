//! Stores a small object that can be fetched again as whole copies, so that a read asks one node.
//!
//! It gets as many copies as fit in the memory that its usual code would take, which may be one. So
//! its loss is an eviction, and nothing waits for its node.

use infinicache_erasure::{Code, UNIT_MAX};
use infinicache_keys::{
    page_key,
    role::{ObjectKey, Role},
};

use crate::{metadata::Metadata, object::Object};

/// Returns the code for `size` bytes under a stored key, if it is not their `usual` one.
pub(super) fn code(
    metadata: &Metadata,
    key: ObjectKey<'_>,
    size: u64,
    usual: Code,
) -> Option<Code> {
    (usual.data() > 1 && applies(metadata, key, size))
        .then(|| metadata.policies.code_of_whole(key.bytes, size, usual))?
}

/// Returns whether `object` is stored this way, and needs no more parity than it has.
pub(crate) fn is_expendable(metadata: &Metadata, object: &Object) -> bool {
    object.code().data() == 1 && applies(metadata, object.object_key(), object.stored_size())
}

fn applies(metadata: &Metadata, key: ObjectKey<'_>, size: u64) -> bool {
    // The short last page of a large object keeps its parity, like the rest of it.
    key.role == Role::Page
        && size <= UNIT_MAX as u64
        && page_key::object_size(key.bytes) == Some(size)
        && !metadata.is_or_may_be_pinned(key.bytes)
}
