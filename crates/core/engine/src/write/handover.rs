//! Lets one process send a value to the nodes and another process commit it.

use std::sync::Arc;

use infinicache_erasure::{Code, Geometry};
use infinicache_host::clock;
use infinicache_wire::{MemberId, WriteId};

use super::{Chunk, Upload};
use crate::{in_flight::InFlight, pool::Pool};

/// Releases an upload without aborting it, so that another process can [take it over](take_over).
pub fn hand_over<P: Pool>(mut upload: Upload<P>) -> WriteId {
    upload.settled = true;
    upload.write
}

/// Creates an upload for a value of `size` bytes that another process has sent to `members`.
pub fn take_over<P: Pool>(
    pool: P,
    write: WriteId,
    size: u64,
    code: Code,
    members: Vec<MemberId>,
) -> Upload<P> {
    let geometry = Geometry::new(size, code);
    let chunk = |(index, member)| Chunk {
        next: geometry.chunk_units(index),
        ..Chunk::new(member)
    };
    Upload {
        pool,
        write,
        geometry,
        chunks: members.into_iter().enumerate().map(chunk).collect(),
        steps: InFlight::with_capacity(0),
        unsent: Arc::default(),
        reserved: size,
        renewed: clock::now(),
        ahead: None,
        may_be_recovered: false,
        settled: false,
    }
}
