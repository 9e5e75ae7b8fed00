//! Objects for tests.

use std::sync::Arc;

use infinicache_erasure::{Code, Geometry};
use infinicache_keys::role::{ObjectKey, Role};
use infinicache_wire::{ChunkId, MemberId, Version, WriteId};

use crate::object::{ChunkReclaimer, Object, expiration::Expiration};

struct NoopReclaimer;

impl ChunkReclaimer for NoopReclaimer {
    fn retired(&self, _: MemberId, _: u64) {}
    fn unretired(&self, _: MemberId, _: u64) {}
    fn free(&self, _: ChunkId, _: MemberId, _: u64) {}
    fn freed(&self, _: MemberId, _: u64) {}
    fn abandon(&self, _: ChunkId, _: MemberId, _: u64) {}
    fn repair(&self, _: Arc<Object>) {}
}

/// Returns an object of `size` bytes on members 0, 1, 2 and so on. Its chunks are never reclaimed.
pub fn object(
    name: impl AsRef<[u8]>,
    size: u64,
    code: (usize, usize),
    expires_at: Option<u64>,
) -> Arc<Object> {
    object_with_reclaimer(name, size, code, expires_at, Arc::new(NoopReclaimer))
}

/// Returns an object like [`object`] does, whose chunks are reclaimed by `reclaimer`.
pub(crate) fn object_with_reclaimer(
    name: impl AsRef<[u8]>,
    size: u64,
    (data, parity): (usize, usize),
    expires_at: Option<u64>,
    reclaimer: Arc<dyn ChunkReclaimer>,
) -> Arc<Object> {
    let (epoch, sequence, counter) = (1, 1, 1);
    let code = Code::new(data, parity).unwrap();
    Object::new(
        ObjectKey {
            bytes: name.as_ref(),
            role: Role::of(name.as_ref()),
        },
        WriteId { epoch, sequence },
        Version { epoch, counter },
        Geometry::new(size, code),
        (0..code.width() as u32).map(MemberId).collect(),
        Expiration::new(expires_at, 0),
        reclaimer,
    )
}
