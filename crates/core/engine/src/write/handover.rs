//! One process sends a value to the nodes, and another commits it.

use std::sync::Arc;

use infinicache_erasure::{Code, Geometry};
use infinicache_wire::{MemberId, WriteId};

use super::{Chunk, Upload};
use crate::{in_flight::InFlight, pool::Pool};

/// Leaves an upload to another process, which is to [take it over](take_over): it is not given up
/// when it is dropped here.
pub fn hand_over<P: Pool>(mut upload: Upload<P>) -> WriteId {
    upload.settled = true;
    upload.write
}

/// An upload of `size` bytes of which another process has sent all units, to these members.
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
        ahead: None,
        may_be_found: false,
        settled: false,
    }
}
