//! Sends the records of an encrypted link. Each byte is copied once, because the cipher works in place.

use std::{
    io::{self, IoSlice},
    mem,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
};

use tokio::io::AsyncWrite;

use super::cipher::{
    ALERT, CLOSE_NOTIFY, Cipher, DATA, HANDSHAKE, KEY_UPDATE, MAX_CONTENT_BYTES, OVERHEAD,
};
use crate::WriteHalf;

/// The most bytes that are encrypted for one write: half of a unit, and its header.
const WRITE_BYTES: usize = 132 << 10;

/// The write half of an encrypted link, with the rules of [`TlsWriter`](crate::maybe_tls::TlsWriter).
#[derive(Debug)]
pub struct RecordWriter {
    pub(crate) socket: WriteHalf,
    cipher: Cipher,
    update_requested: Arc<AtomicBool>,
    /// Records that the kernel has up to `sent`.
    records: Vec<u8>,
    sent: usize,
    /// The number of bytes that have been encrypted but not yet reported as written.
    taken: usize,
    is_closed: bool,
}

impl RecordWriter {
    pub(crate) fn new(
        socket: WriteHalf,
        cipher: Cipher,
        update_requested: Arc<AtomicBool>,
    ) -> Self {
        Self {
            socket,
            cipher,
            update_requested,
            records: Vec::new(),
            sent: 0,
            taken: 0,
            is_closed: false,
        }
    }

    pub(crate) fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.taken == 0 {
            self.taken = self.encrypt(slices);
        }
        ready!(self.poll_flush(context))?;
        Poll::Ready(Ok(mem::take(&mut self.taken)))
    }

    pub(crate) fn buffer_bytes(&self) -> usize {
        self.records.capacity()
    }

    pub(crate) fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let rest @ [_, ..] = &self.records[self.sent..] {
            match ready!(Pin::new(&mut self.socket).poll_write(context, rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.sent += written,
            }
        }
        self.records = Vec::new();
        self.sent = 0;
        Poll::Ready(Ok(()))
    }

    pub(crate) fn poll_shutdown(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !mem::replace(&mut self.is_closed, true) {
            self.cipher.seal(ALERT, &mut self.records, |content| {
                content.extend(CLOSE_NOTIFY);
            });
        }
        ready!(self.poll_flush(context))?;
        Pin::new(&mut self.socket).poll_shutdown(context)
    }

    /// Encrypts the start of `slices`, and returns its length.
    fn encrypt(&mut self, slices: &[IoSlice<'_>]) -> usize {
        if self.update_requested.swap(false, Relaxed) || self.cipher.needs_update() {
            self.cipher.seal(HANDSHAKE, &mut self.records, |content| {
                content.extend(KEY_UPDATE);
            });
            self.cipher.update();
        }
        let total = WRITE_BYTES.min(slices.iter().map(|slice| slice.len()).sum());
        self.records
            .reserve_exact(total + total.div_ceil(MAX_CONTENT_BYTES) * OVERHEAD);
        let mut slices = slices.iter();
        let mut rest: &[u8] = &[];
        for start in (0..total).step_by(MAX_CONTENT_BYTES) {
            let mut missing = MAX_CONTENT_BYTES.min(total - start);
            self.cipher.seal(DATA, &mut self.records, |content| {
                while rest.len() < missing {
                    content.extend_from_slice(rest);
                    missing -= rest.len();
                    rest = slices.next().expect("the slices have `total` bytes");
                }
                content.extend_from_slice(&rest[..missing]);
                rest = &rest[missing..];
            });
        }
        total
    }
}
