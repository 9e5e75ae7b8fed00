//! Writes to a link, and keeps what waits in the kernel within the link's share of the node's memory.
//!
//! The kernel's own limit is for each socket, and reports no event when a queue falls below another one. So a
//! link that has used its share measures its queue again after a delay, which adapts to the link's speed.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Buf;
use infinicache_socket::maybe_tls::MaybeTlsWriter;
use infinicache_wire::{MAX_PAYLOAD, Outbox};
use infinicache_zero_copy::queues;
use tokio::{
    io::AsyncWrite,
    time::{Instant, Sleep, sleep},
};

use crate::link_memory::{LinkMemory, MemoryShare};

/// The bytes that a link may always queue, so that stalled links cannot stop it.
const MIN_BYTES: usize = 4 << 10;

/// The unsent bytes at which the kernel blocks a write. More would not keep the network busier.
const UNSENT_BYTES: usize = MAX_PAYLOAD;

/// The most bytes of one write. Each thread can exceed the shared memory by as much.
const MAX_WRITE_BYTES: usize = 4 * MAX_PAYLOAD;

/// The shortest and the longest delay between two measurements of a queue.
const MIN_DELAY: Duration = Duration::from_millis(1);
const MAX_DELAY: Duration = Duration::from_millis(256);

/// The least delay of a measurement that only returns memory, while no link lacks any. After each reply, it
/// would wake the node a second time.
const RELAXED_DELAY: Duration = Duration::from_millis(32);

/// A method of [`MaybeTlsWriter`] that writes slices.
type WriteMethod =
    fn(Pin<&mut MaybeTlsWriter>, &mut Context<'_>, &[IoSlice<'_>]) -> Poll<io::Result<usize>>;

/// The sending side of a link.
#[derive(Debug)]
pub(crate) struct SendQueue {
    write: WriteMethod,
    /// `None` if only the kernel limits the queue.
    limit: Option<QueueLimit>,
}

#[derive(Debug)]
struct QueueLimit {
    /// Covers what `queued` has beyond [`MIN_BYTES`].
    share: MemoryShare,
    /// The last measurement, plus the bytes written since.
    queued: usize,
    /// Whether a measurement has found the queue shorter than the one before.
    has_drained: bool,
    measured: usize,
    timer: Option<Pin<Box<Sleep>>>,
    delay: Duration,
}

impl SendQueue {
    /// Returns a queue for the proxy's link, which has fixed buffers and must not wait for clients.
    pub(crate) fn unlimited() -> Self {
        Self {
            write: MaybeTlsWriter::poll_write_vectored,
            limit: None,
        }
    }

    /// Returns a queue for `writer` that is part of `memory`.
    pub(crate) fn within(memory: &LinkMemory, writer: &MaybeTlsWriter) -> Self {
        if let Some(socket) = writer.tcp() {
            queues::limit_unsent(socket, UNSENT_BYTES);
        }
        let limit = measure(writer).map(|_| QueueLimit {
            share: memory.send_queues.share(),
            queued: 0,
            has_drained: false,
            measured: 0,
            timer: None,
            delay: MIN_DELAY,
        });
        Self {
            limit,
            ..Self::unlimited()
        }
    }

    /// Makes the queue copy all bytes, for units that are sent only once.
    pub(crate) fn copying(self) -> Self {
        let write = MaybeTlsWriter::poll_write_copying;
        Self { write, ..self }
    }

    /// Writes the start of `outbox`. While that is empty, returns the memory of delivered bytes, and is pending.
    pub(crate) fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        writer: &mut MaybeTlsWriter,
        outbox: &mut Outbox,
    ) -> Poll<io::Result<()>> {
        let Some(limit) = &mut self.limit else {
            if !outbox.has_remaining() {
                return Poll::Pending;
            }
            return write_some(self.write, context, writer, outbox, usize::MAX).map_ok(drop);
        };
        loop {
            let mut is_over_limit = false;
            // Encrypted records count as queued, so they must be able to leave without room.
            if outbox.has_remaining() && Pin::new(&mut *writer).poll_flush(context)?.is_ready() {
                if let Some(room) = limit.room(writer, outbox.remaining()) {
                    match write_some(self.write, context, writer, outbox, room)? {
                        Poll::Ready(written) => {
                            limit.set_queued(limit.queued + written);
                            limit.delay = MIN_DELAY.max(limit.delay / 4);
                            return Poll::Ready(Ok(()));
                        }
                        Poll::Pending => limit.measure(writer),
                    }
                } else {
                    is_over_limit = true;
                }
            }
            if !is_over_limit && limit.share.bytes() == 0 {
                return Poll::Pending;
            }
            ready!(limit.poll_delay(context, is_over_limit));
            limit.measure(writer);
        }
    }

    /// Returns whether the link holds shared memory, because much of its output is undelivered.
    pub(crate) fn is_backed_up(&self) -> bool {
        self.limit
            .as_ref()
            .is_some_and(|limit| limit.share.bytes() > 0)
    }

    /// Returns whether the peer has taken bytes from the queue since the last call.
    pub(crate) fn take_progress(&mut self) -> bool {
        self.limit
            .as_mut()
            .is_some_and(|limit| std::mem::take(&mut limit.has_drained))
    }

    /// Makes closing a failed link drop a long queue, which would outlive its share.
    pub(crate) fn abandon(&self, writer: &MaybeTlsWriter) {
        if self.is_backed_up()
            && measure(writer).is_some_and(|queued| queued > MIN_BYTES)
            && let Some(socket) = writer.tcp()
        {
            queues::discard_on_close(socket);
        }
    }
}

impl QueueLimit {
    /// Returns how many of `wanted` bytes may be written now, or `None` if too few are worth a system call.
    fn room(&mut self, writer: &MaybeTlsWriter, wanted: usize) -> Option<usize> {
        let wanted = wanted.min(MAX_WRITE_BYTES);
        let limit = MIN_BYTES + self.share.limit();
        if self.queued + wanted > limit {
            self.measure(writer);
        }
        let room = limit.saturating_sub(self.queued).min(wanted);
        (room >= wanted.min(limit / 2)).then_some(room)
    }

    fn measure(&mut self, writer: &MaybeTlsWriter) {
        let bytes = measure(writer).unwrap_or(0);
        self.has_drained |= bytes < self.measured;
        self.measured = bytes;
        self.set_queued(bytes);
    }

    fn set_queued(&mut self, bytes: usize) {
        self.queued = bytes;
        // A link that fills only its minimum must count too, or the others would never yield to it.
        self.share.set((bytes + 1).saturating_sub(MIN_BYTES));
    }

    fn poll_delay(&mut self, context: &mut Context<'_>, is_over_limit: bool) -> Poll<()> {
        let delay = if is_over_limit || self.share.limit() < MAX_WRITE_BYTES {
            self.delay
        } else {
            self.delay.max(RELAXED_DELAY)
        };
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep(delay)));
        // A write has shortened the delay.
        let due = Instant::now() + delay;
        if due < timer.deadline() {
            timer.as_mut().reset(due);
        }
        ready!(timer.as_mut().poll(context));
        self.timer = None;
        self.delay = MAX_DELAY.min(self.delay * 2);
        Poll::Ready(())
    }
}

/// Returns the memory in bytes of the output that the peer has not acknowledged.
fn measure(writer: &MaybeTlsWriter) -> Option<usize> {
    Some(queues::send_queue_bytes(writer.tcp()?)? + writer.buffer_bytes())
}

/// Writes at most `room` bytes of `outbox`, and returns their number.
fn write_some(
    write: WriteMethod,
    context: &mut Context<'_>,
    writer: &mut MaybeTlsWriter,
    outbox: &mut Outbox,
    mut room: usize,
) -> Poll<io::Result<usize>> {
    let mut slices = [IoSlice::new(&[]); 64];
    let mut count = outbox.chunks_vectored(&mut slices);
    // `Buf::take` would pass on only 16 slices.
    let last;
    for (index, slice) in slices[..count].iter_mut().enumerate() {
        if slice.len() >= room {
            last = *slice;
            *slice = IoSlice::new(&last[..room]);
            count = index + 1;
            break;
        }
        room -= slice.len();
    }
    let written = ready!(write(Pin::new(writer), context, &slices[..count]))?;
    outbox.advance(written);
    Poll::Ready(Ok(written))
}
