//! A value becomes that of another key too, by the members that hold it: none of its bytes moves.

use bytes::Bytes;
use infinicache_engine::{Upload, duplicate, take_over};
use infinicache_wire::{MemberId, NodeClass::Memory, WriteId};
use tracing::debug;

use super::Cache;
use crate::{
    capacity::open_writes::{OpenWrite, RoomFor},
    metadata::catalog::ObjectRef,
};

/// Has the members of a value hold it as a write of `key` too, which is to be committed.
///
/// `None` if the value has to be read and sent again: it is small, which is one exchange; it is in
/// parts; it lacks chunks, or is to have another code by now; it is not in memory, or not to be; or its members are
/// full, and others are not.
pub(crate) async fn duplicate_value(
    cache: &Cache,
    found: &ObjectRef,
    key: &[u8],
) -> Option<Upload<Cache>> {
    let ObjectRef(object) = found;
    let (size, code, writes) = (object.size(), object.code(), cache.writes());
    let placement = &writes.placement;
    if cache.is_small(size)
        || object.parts().is_some()
        || placement.classes_for(key)[0] != Memory
        || placement.code_for(key, Memory, Some(size)).ok()? != code
    {
        return None;
    }
    let holders: Vec<MemberId> = object.members().into_iter().collect::<Option<_>>()?;
    let members = placement.accept(Memory, &holders, code)?;
    let (id, key) = (writes.open().next_id(), Bytes::copy_from_slice(key));
    let write = OpenWrite::new(id, key, code, Some(size), false, members.clone());
    if placement.is_roomier_elsewhere(&members, write.share(size)) {
        return None;
    }
    duplicate_write(cache, object.write(), write).await
}

/// Opens a write, and has its members fill it with what they hold of another.
pub(super) async fn duplicate_write(
    cache: &Cache,
    of: WriteId,
    write: OpenWrite,
) -> Option<Upload<Cache>> {
    let (size, code) = (write.size?, write.code);
    let write = write.with_room_for(RoomFor::Whole);
    let opened = cache.writes().open_write(write).await.ok()?;
    // It is given up if this is dropped before its commit.
    let upload = take_over(cache.clone(), opened.write, size, code, opened.members);
    let duplicated = duplicate(of, upload).await;
    duplicated
        .inspect_err(|error| debug!(write = %of, %error, "members cannot duplicate a value"))
        .ok()
}
