//! Writes a value by splitting, encoding and sending it as it arrives.
//!
//! A stripe's parity and checksums are computed in one pass, once it is complete. Only the data units of the last
//! stripe are sent as soon as they are read, because nothing else overlaps their transfer. Only
//! a few stripes may be unacknowledged at a time. If the pool has to evict for a stripe, the stripe
//! is held back until all of it has been read.
//!
//! A member that fails or straggles is replaced. Units are buffered until they are acknowledged and
//! are resent to the replacement, so a write survives the failure of any number of members that
//! have acknowledged nothing, such as empty nodes that Knative stops. Units that the failed member
//! had acknowledged are rebuilt from the other chunks before the commit. At most p chunks may be
//! missing such units, so every stripe can always be reconstructed.
//!
//! The source may be a caller's buffer, which can change. So a data unit gets its one checksum before the parity is
//! computed, and is verified against it afterwards, usually by its node. A stored stripe thus matches its parity.
//!
//! Nothing is visible before [`Upload::commit`]. Dropping an upload aborts it.

mod commit;
pub mod duplicate;
pub mod handover;
mod progress;

use std::{
    future::Future,
    hash::Hasher,
    io,
    ops::Range,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::StreamExt;
use infinicache_erasure::{Code, Coder, Geometry, UNIT_MAX};
use infinicache_host::{blank, clock};
use infinicache_wire::{MAX_PAYLOAD, MemberId, Reply, WriteId, checksum, checksum::hasher};
use tokio::time;
use tracing::debug;

use self::progress::{Chunk, Pending, Step};
use crate::{
    budget::Reservation,
    error::Error,
    in_flight::InFlight,
    pool::{Holders, Pool},
    read::{reserve, stripe_memory, stripes_in_flight},
    rebuild::rebuild,
    source::{Chained, DynSource, Source},
    unit::{Unit, put},
};

/// A unit must fit in a frame's payload.
const _: () = assert!(UNIT_MAX <= MAX_PAYLOAD);

/// How long a write waits for the last p members after all others have acknowledged.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a write may make no progress, or a chunk may keep failing on successive members.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The leader aborts a write of which it hears nothing for this long.
pub const IDLE_DEADLINE: Duration = Duration::from_secs(90);

/// How often a write that makes progress tells the pool so.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(IDLE_DEADLINE.as_secs() / 6);

/// The delay after a replacement also fails. The pool may not have noticed the closed links yet.
const REPLACEMENT_PAUSE: Duration = Duration::from_millis(5);

/// Sends a value to the nodes: `size` bytes, or all of `source` if `size` is `None`.
///
/// # Errors
///
/// A failed upload leaves nothing on the nodes, and may leave `source` partly read. [`Error::Io`]
/// means that the source failed or ended early.
///
/// # Cancellation
///
/// Cancel safe: units already sent are freed.
pub async fn upload<P: Pool, S: Source>(
    pool: &P,
    key: &[u8],
    size: Option<u64>,
    mut source: S,
) -> Result<Upload<P>, Error> {
    upload_dyn(pool, key, size, false, &mut source).await
}

/// Like [`upload`], without boxing each read a second time. A [`blind`](crate::WriteOptions::is_blind) write does
/// not depend on the key's current value. That value is removed first if both do not fit.
///
/// # Errors
///
/// See [`upload`]. After an error of a blind write the key may have lost its previous value.
pub async fn upload_dyn<P: Pool>(
    pool: &P,
    key: &[u8],
    size: Option<u64>,
    blind: bool,
    source: &mut dyn DynSource,
) -> Result<Upload<P>, Error> {
    if let Some(size) = size {
        return Upload::open(pool, key, Some(size), blind)
            .await?
            .send_sized(size, source)
            .await;
    }
    // Read one stripe ahead, so that a small value gets a code that suits its size. One reservation
    // covers both the read-ahead and the resulting stripes with their parity: holding the first
    // while waiting for the second could deadlock.
    let full = pool.full_stripe();
    let memory = reserve(pool.budget(), 2 * full).await?;
    let mut head = source.read(full).await?;
    let size = head.len();
    if size < full {
        let mut upload = Upload::open(pool, key, Some(size as u64), blind).await?;
        upload.adopt_reservation(size, memory);
        return upload.send_sized(size as u64, &mut head).await;
    }
    let mut upload = Upload::open(pool, key, None, blind).await?;
    upload.adopt_reservation(size, memory);
    upload.send_unsized(Chained { head, tail: source }).await
}

/// A value that has been sent to the nodes but not committed yet.
pub struct Upload<P: Pool> {
    pool: P,
    write: WriteId,
    geometry: Geometry,
    chunks: Vec<Chunk>,
    steps: InFlight<Pending>,
    /// Cloned by each unit until it is queued on its link, so the count shows how many are unsent.
    unsent: Arc<()>,
    /// The number of value bytes for which the pool has reserved capacity.
    reserved: u64,
    /// When the write was opened, or its reservation was last renewed.
    renewed: Instant,
    /// The number of upcoming stripes whose memory is already reserved, and that reservation.
    ahead: Option<(usize, Reservation)>,
    /// True if enough chunks may be complete for a newer leader to recover the value.
    may_be_recovered: bool,
    settled: bool,
}

impl<P: Pool> Upload<P> {
    /// Returns this upload, to be committed through another handle to the same pool.
    #[must_use]
    pub fn through<Q: Pool>(mut self, pool: Q) -> Upload<Q> {
        Upload {
            pool,
            write: self.write,
            geometry: self.geometry,
            chunks: std::mem::take(&mut self.chunks),
            steps: std::mem::replace(&mut self.steps, InFlight::with_capacity(0)),
            unsent: self.unsent.clone(),
            reserved: self.reserved,
            renewed: self.renewed,
            ahead: self.ahead.take(),
            may_be_recovered: self.may_be_recovered,
            // Only the new handle may abort the write.
            settled: std::mem::replace(&mut self.settled, true),
        }
    }
}

impl<P: Pool> Upload<P> {
    async fn open(pool: &P, key: &[u8], size: Option<u64>, blind: bool) -> Result<Self, Error> {
        let opened = pool.open(key, size, blind).await?;
        let (data, parity) = (usize::from(opened.data), usize::from(opened.parity));
        let code = Code::new(data, parity).map_err(|error| {
            pool.abort(opened.write);
            Error::Protocol(error.to_string())
        })?;
        let upload = Self {
            pool: pool.clone(),
            write: opened.write,
            geometry: size.map_or(Geometry::unbounded(code), |size| Geometry::new(size, code)),
            chunks: opened.members.into_iter().map(Chunk::new).collect(),
            steps: InFlight::with_capacity(code.width()),
            unsent: Arc::default(),
            reserved: opened.reserved,
            renewed: clock::now(),
            ahead: None,
            may_be_recovered: false,
            settled: false,
        };
        if upload.chunks.len() == code.width() {
            Ok(upload)
        } else {
            Err(Error::Protocol(
                "the placement's member count does not match its code".into(),
            ))
        }
    }

    /// Keeps the part of `memory` that covers the stripes of the first `bytes`, and frees the rest.
    ///
    /// With more parity than data chunks, `memory` may be too small. The write proceeds anyway.
    fn adopt_reservation(&mut self, bytes: usize, mut memory: Reservation) {
        let stripes = bytes.div_ceil(self.geometry.stripe().max(1));
        let memory = memory.split(stripes * stripe_memory(&self.geometry));
        self.ahead = Some((stripes, memory));
    }

    /// Returns the ID of the write.
    pub fn write(&self) -> WriteId {
        self.write
    }

    /// Returns the length of the value in bytes.
    pub fn size(&self) -> u64 {
        self.geometry.size()
    }

    async fn send_sized(mut self, size: u64, source: &mut dyn DynSource) -> Result<Self, Error> {
        let geometry = self.geometry;
        for stripe in 0..geometry.stripes() {
            let end = geometry.stripe_offset(stripe) + geometry.stripe_len(stripe) as u64;
            let mut memory = self.stripe_memory().await?;
            let mut units = Vec::with_capacity(geometry.code().data());
            let mut sent = Vec::new();
            // Read small units in one call.
            let together = UNIT_MAX / geometry.unit_len(stripe, 0);
            for first in (0..geometry.code().data()).step_by(together) {
                let indexes = first..geometry.code().data().min(first + together);
                let lengths = indexes.map(|index| geometry.unit_len(stripe, index));
                let length = lengths.clone().sum();
                let piece = match length {
                    0 => Bytes::new(),
                    _ => self.while_sending(source.read(length)).await??,
                };
                if piece.len() < length {
                    return Err(ended_early(size).into());
                }
                let mut piece = memory.split(length).hold(piece);
                self.renew_if_due().await?;
                units.extend(lengths.map(|length| piece.split_to(length)));
                if end == size && self.reserve(end, false).await? {
                    for (index, bytes) in units.iter().enumerate().skip(sent.len()) {
                        let unit = self.unit(index, stripe, bytes.clone());
                        self.send(index, stripe, unit.clone());
                        sent.push(unit);
                    }
                }
            }
            self.reserve(end, true).await?;
            self.send_stripe(stripe, &units, sent.len(), memory);
            // Their nodes may have verified these before the parity was computed.
            for (index, unit) in sent.iter().enumerate() {
                self.check_unchanged(index, stripe, unit)?;
            }
        }
        self.prepare_commit().await?;
        Ok(self)
    }

    async fn send_unsized(mut self, mut source: impl Source) -> Result<Self, Error> {
        let mut size = 0;
        let mut more = true;
        for stripe in 0.. {
            let full = self.geometry.stripe();
            let mut memory = self.stripe_memory().await?;
            // The stripe's layout, and whether it is the last, is known only after reading it.
            let mut value = self.while_sending(source.read(full)).await??;
            size += value.len() as u64;
            if value.len() < full {
                more = false;
                self.geometry = Geometry::new(size, self.geometry.code());
            }
            if !value.is_empty() {
                self.renew_if_due().await?;
                self.reserve(size, true).await?;
                let units: Vec<Bytes> = (0..self.geometry.code().data())
                    .map(|index| value.split_to(self.geometry.unit_len(stripe, index)))
                    .map(|unit| memory.split(unit.len()).hold(unit))
                    .collect();
                self.send_stripe(stripe, &units, 0, memory);
            }
            if !more {
                break;
            }
        }
        self.prepare_commit().await?;
        Ok(self)
    }

    /// Reserves pool capacity for the first `bytes`, and returns whether that succeeded. The pool
    /// evicts other values only if all these bytes have been received.
    async fn reserve(&mut self, bytes: u64, are_received: bool) -> Result<bool, Error> {
        if bytes > self.reserved {
            let (pool, write) = (self.pool.clone(), self.write);
            let reserving = async {
                if are_received {
                    pool.reserve(write, bytes).await
                } else {
                    pool.reserve_unused(write, bytes).await
                }
            };
            self.reserved = self.while_sending(reserving).await??.max(self.reserved);
        }
        Ok(bytes <= self.reserved)
    }

    /// Asks for capacity that the write already has. The units may go directly to the nodes, so a slow write would
    /// otherwise look idle to the leader until it needs more.
    async fn renew_if_due(&mut self) -> Result<(), Error> {
        if clock::now() >= self.renewed + RENEWAL_INTERVAL {
            // After a lost reply, `reserved` may be more than the leader would grant.
            let (pool, write, bytes) = (self.pool.clone(), self.write, self.reserved.min(1));
            // The commit decides what a failure means. The leader does not know a ticket's write before that.
            let _ = self
                .while_sending(pool.reserve_unused(write, bytes))
                .await?;
            self.renewed = clock::now();
        }
        Ok(())
    }

    /// Waits for space in the send window, and then reserves the memory for one stripe.
    async fn stripe_memory(&mut self) -> Result<Reservation, Error> {
        let open = self.chunks.len() * (stripes_in_flight(&self.geometry) - 1);
        while self.unacknowledged() > open {
            self.wait_or_release().await?;
        }
        let bytes = stripe_memory(&self.geometry);
        if let Some((stripes @ 1.., memory)) = &mut self.ahead {
            *stripes -= 1;
            return Ok(memory.split(bytes));
        }
        self.ahead = None;
        let budget = self.pool.budget().clone();
        let mut reserving = pin!(reserve(&budget, bytes));
        loop {
            // This write's own unacknowledged units may hold the memory, so keep driving them.
            tokio::select! {
                biased;
                reserved = &mut reserving => return reserved,
                settled = self.wait_or_release(), if !self.steps.is_empty() => settled?,
            }
        }
    }

    async fn wait_or_release(&mut self) -> Result<(), Error> {
        if self.release_sent() {
            Ok(())
        } else {
            self.next_step().await
        }
    }

    /// Drops units buffered for replacements if they can be rebuilt. Returns whether it did.
    fn release_sent(&mut self) -> bool {
        let keeps = |chunk: &Chunk| chunk.down && !chunk.unacknowledged.is_empty();
        let would_lack = |chunk: &&Chunk| chunk.needs_rebuild() || keeps(chunk);
        let lacking = self.chunks.iter().filter(would_lack).count();
        if lacking > self.geometry.code().parity() || !self.chunks.iter().any(keeps) {
            return false;
        }
        let kept = self.chunks.iter_mut().filter(|chunk| keeps(chunk));
        kept.for_each(Chunk::release_sent);
        true
    }

    /// Sends the data units from `sent` on, and the parity.
    fn send_stripe(&mut self, stripe: u32, units: &[Bytes], sent: usize, mut memory: Reservation) {
        let code = self.geometry.code();
        let length = units.first().map_or(0, Bytes::len);
        let zeros = blank::bytes(length);
        // Shorter units stay in the processor's cache anyway.
        let is_fused = length == UNIT_MAX && zeros.is_none();
        let unsent = sent..units.len();
        let (mut hashers, mut checksums) = (Vec::new(), Vec::new());
        if is_fused {
            hashers.extend(
                unsent
                    .clone()
                    .map(|index| hasher(self.write.chunk(index), stripe)),
            );
        } else {
            checksums.extend(
                unsent
                    .clone()
                    .map(|index| checksum(self.write.chunk(index), stripe, &units[index])),
            );
        }
        let data: Vec<&[u8]> = units.iter().map(|unit| &unit[..]).collect();
        let mut hash = |span: Range<usize>| {
            for (hasher, unit) in hashers.iter_mut().zip(&data[sent..]) {
                hasher.write(unit.get(span.clone()).unwrap_or_default());
            }
        };
        let parity = match zeros.filter(|_| units.iter().all(|unit| blank::is_blank(unit))) {
            Some(zeros) => vec![Bytes::from_static(zeros); code.parity()],
            None => {
                let parity = Coder::new(code).parity_visiting(&data, is_fused.then_some(&mut hash));
                parity.into_iter().map(Bytes::from).collect()
            }
        };
        checksums.extend(hashers.iter().map(Hasher::finish));
        for (index, checksum) in unsent.zip(checksums) {
            let bytes = units[index].clone();
            self.send(index, stripe, Unit { bytes, checksum });
        }
        for (index, bytes) in (code.data()..).zip(parity) {
            let unit = self.unit(index, stripe, memory.split(length).hold(bytes));
            self.send(index, stripe, unit);
        }
    }

    fn unit(&self, index: usize, stripe: u32, bytes: Bytes) -> Unit {
        Unit::new(self.write.chunk(index), stripe, bytes)
    }

    fn check_unchanged(&self, index: usize, stripe: u32, unit: &Unit) -> Result<(), Error> {
        if unit.has_changed(self.write.chunk(index), stripe) {
            let text = "the buffer changed while it was being stored";
            return Err(io::Error::new(io::ErrorKind::InvalidData, text).into());
        }
        Ok(())
    }

    fn send(&mut self, index: usize, stripe: u32, unit: Unit) {
        if unit.bytes.is_empty() {
            return;
        }
        let chunk = &mut self.chunks[index];
        chunk.next = stripe + 1;
        chunk.unacknowledged.insert(stripe, unit.clone());
        if !chunk.down {
            self.put(index, stripe, unit);
        }
    }

    fn put(&mut self, index: usize, stripe: u32, unit: Unit) {
        let unsent = self.unsent.clone();
        let sent = move || drop(unsent);
        let chunk = self.write.chunk(index);
        let member = self.chunks[index].member;
        let putting = put(&self.pool, chunk, member, stripe, unit, sent);
        self.steps.push(Pending {
            unit_of: Some(index),
            step: Box::pin(async move {
                let reply = putting.await;
                Step::Put {
                    index,
                    stripe,
                    reply,
                }
            }),
        });
    }

    fn unacknowledged(&self) -> usize {
        let chunks = self.chunks.iter();
        chunks.map(|chunk| chunk.unacknowledged.len()).sum()
    }

    /// Awaits `other` while sending units and processing acknowledgements.
    async fn while_sending<T>(&mut self, other: impl Future<Output = T>) -> Result<T, Error> {
        let mut other = pin!(other);
        loop {
            tokio::select! {
                biased;
                Some(step) = self.steps.next() => self.handle_step(step)?,
                output = &mut other => return Ok(output),
            }
        }
    }

    /// Waits for one step. Replaces the stragglers if at most p members are delaying the write.
    async fn next_step(&mut self) -> Result<(), Error> {
        match time::timeout(STRAGGLER_TIMEOUT, self.steps.next()).await {
            Ok(Some(step)) => return self.handle_step(step),
            Ok(None) => return Ok(()),
            Err(_) => {}
        }
        let late: Vec<usize> = (0..self.chunks.len())
            .filter(|&index| self.chunks[index].awaits_ack())
            .collect();
        let holds_up = |chunk: &&Chunk| chunk.needs_rebuild() || chunk.down || chunk.awaits_ack();
        if self.chunks.iter().filter(holds_up).count() <= self.geometry.code().parity() {
            let now = clock::now();
            return late.into_iter().try_for_each(|index| {
                self.pool
                    .latencies()
                    .was_late(self.chunks[index].member, now);
                self.replace_member(index)
            });
        }
        match time::timeout(STALL_TIMEOUT, self.steps.next()).await {
            Ok(Some(step)) => self.handle_step(step),
            Ok(None) => Ok(()),
            Err(_) => Err(Error::TimedOut(
                "too many nodes did not acknowledge the write".into(),
            )),
        }
    }

    fn handle_step(&mut self, step: Step) -> Result<(), Error> {
        match step {
            Step::Put {
                index,
                stripe,
                reply,
            } => {
                let chunk = &mut self.chunks[index];
                if chunk.down {
                    return Ok(());
                }
                match reply {
                    Reply::Done { .. } => {
                        chunk.unacknowledged.remove(&stripe);
                        chunk.failing_since = None;
                        Ok(())
                    }
                    reply => {
                        let member = chunk.member;
                        // Every other node would reject it too.
                        if let Some(unit) = self.chunks[index].unacknowledged.get(&stripe) {
                            self.check_unchanged(index, stripe, unit)?;
                        }
                        debug!(write = %self.write, index, %member, ?reply, "node failed to store chunk");
                        self.replace_member(index)
                    }
                }
            }
            Step::Replaced { index, by } => {
                let chunk = &mut self.chunks[index];
                chunk.member = by?;
                chunk.down = false;
                let again = chunk.unacknowledged.clone();
                for (stripe, unit) in again {
                    self.put(index, stripe, unit);
                }
                Ok(())
            }
        }
    }

    /// Marks a chunk's member as failed and requests a replacement.
    fn replace_member(&mut self, index: usize) -> Result<(), Error> {
        let chunk = &mut self.chunks[index];
        if chunk.down {
            return Ok(());
        }
        chunk.fail();
        let now = clock::now();
        let fails_again = chunk.failing_since.is_some();
        if now >= *chunk.failing_since.get_or_insert(now) + STALL_TIMEOUT {
            let text = "a chunk kept failing on every replacement node";
            return Err(Error::Unreachable(text.into()));
        }
        let lacking = self.chunks.iter().filter(|chunk| chunk.needs_rebuild());
        let lacking = lacking.count();
        if lacking > self.geometry.code().parity() {
            return Err(Error::Unreachable(format!(
                "{lacking} of the write's nodes failed"
            )));
        }
        self.stop_waiting(|of| of == index);
        let (pool, write) = (self.pool.clone(), self.write);
        let replacing = async move {
            if fails_again {
                time::sleep(REPLACEMENT_PAUSE).await;
            }
            let replaced = time::timeout(STALL_TIMEOUT, pool.replace(write, index as u8)).await;
            let placed = replaced.unwrap_or(Err(Error::TimedOut(
                "waiting for a replacement node".into(),
            )));
            let by = placed.map(|placed| placed.member);
            Step::Replaced { index, by }
        };
        self.steps.push(Pending {
            unit_of: None,
            step: Box::pin(replacing),
        });
        Ok(())
    }

    /// Cancels the in-flight units of the chunks whose index matches `is_of`.
    fn stop_waiting(&mut self, is_of: impl Fn(usize) -> bool) {
        self.steps
            .retain(|pending| !pending.unit_of.is_some_and(&is_of));
    }

    /// Waits for all in-flight units, and rebuilds the units that replaced chunks are missing.
    async fn complete_chunks(&mut self) -> Result<(), Error> {
        loop {
            while self.unacknowledged() > 0 || self.chunks.iter().any(|chunk| chunk.down) {
                self.next_step().await?;
            }
            let lacking = |index: &usize| self.chunks[*index].needs_rebuild();
            let lacking: Vec<usize> = (0..self.chunks.len()).filter(lacking).collect();
            if lacking.is_empty() {
                return Ok(());
            }
            let targets: Vec<(usize, MemberId)> = lacking
                .iter()
                .map(|&index| (index, self.chunks[index].member))
                .collect();
            let whole = CompleteChunks {
                write: self.write,
                geometry: self.geometry,
                members: self
                    .chunks
                    .iter()
                    .map(|chunk| (chunk.complete_from == 0).then_some(chunk.member))
                    .collect(),
            };
            let lacked = self
                .chunks
                .iter()
                .map(|chunk| chunk.complete_from)
                .max()
                .unwrap_or(0);
            let failed = rebuild(&self.pool, &whole, &targets, 0..lacked).await?;
            for index in lacking {
                let chunk = &mut self.chunks[index];
                chunk.complete_from = 0;
                if !failed.contains(&index) {
                    chunk.failing_since = None;
                }
            }
            for index in failed {
                self.replace_member(index)?;
            }
        }
    }
}

impl<P: Pool> Drop for Upload<P> {
    fn drop(&mut self) {
        if !self.settled {
            self.pool.abort(self.write);
        }
    }
}

fn ended_early(size: u64) -> io::Error {
    io::Error::new(
        io::ErrorKind::UnexpectedEof,
        format!("value is shorter than its declared size of {size} bytes"),
    )
}

/// The chunks of an upload that hold every unit.
#[derive(Clone)]
struct CompleteChunks {
    write: WriteId,
    geometry: Geometry,
    members: Vec<Option<MemberId>>,
}

impl Holders for CompleteChunks {
    fn write(&self) -> WriteId {
        self.write
    }

    fn geometry(&self) -> Geometry {
        self.geometry
    }

    fn holder(&self, index: usize) -> Option<MemberId> {
        self.members[index]
    }
}
