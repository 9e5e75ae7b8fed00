//! Receives the records of an encrypted link. Large reads are decrypted in the caller's buffer.

use std::{
    io, mem,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};

use super::cipher::{
    ALERT, CLOSE_NOTIFY, Cipher, DATA, HANDSHAKE, KEY_UPDATE, KEY_UPDATE_REQUEST, MAX_RECORD_BYTES,
    invalid, whole_record,
};
use crate::ReadHalf;

/// The read half of an encrypted link. It has no buffer while it waits between records.
#[derive(Debug)]
pub struct RecordReader {
    pub(crate) socket: ReadHalf,
    records: Records,
    /// The start of the next record, or what followed the handshake.
    undecrypted: Vec<u8>,
    /// Content that a short read had no room for, from `taken` on.
    content: Vec<u8>,
    taken: usize,
}

#[derive(Debug)]
struct Records {
    cipher: Cipher,
    /// Makes the write half renew its key.
    update_requested: Arc<AtomicBool>,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Open,
    Closed,
    Failed,
}

impl Records {
    /// Replaces the whole records in `bytes` by their data, and returns its length. The rest goes to `rest`.
    fn decrypt(&mut self, bytes: &mut [u8], rest: &mut Vec<u8>) -> io::Result<usize> {
        // An error leaves this state, so that no later read skips the bad record.
        self.state = State::Failed;
        let mut end = 0;
        let mut next = 0;
        while let Some(length) = whole_record(&bytes[next..])? {
            match self
                .cipher
                .open(&mut bytes[end..next + length], next - end)?
            {
                (DATA, content) => end += content.len(),
                (HANDSHAKE, message @ (KEY_UPDATE | KEY_UPDATE_REQUEST)) => {
                    self.update_requested
                        .fetch_or(message == KEY_UPDATE_REQUEST, Relaxed);
                    self.cipher.update();
                }
                (ALERT, CLOSE_NOTIFY) => {
                    self.state = State::Closed;
                    return Ok(end);
                }
                _ => {
                    return Err(invalid(
                        "the peer sent a TLS alert or an unexpected message",
                    ));
                }
            }
            next += length;
        }
        *rest = bytes[next..].to_vec();
        self.state = State::Open;
        Ok(end)
    }
}

impl RecordReader {
    pub(crate) fn new(
        socket: ReadHalf,
        cipher: Cipher,
        update_requested: Arc<AtomicBool>,
        undecrypted: Vec<u8>,
    ) -> Self {
        Self {
            socket,
            records: Records {
                cipher,
                update_requested,
                state: State::Open,
            },
            undecrypted,
            content: Vec::new(),
            taken: 0,
        }
    }

    /// Reads like [`AsyncRead::poll_read`]. It may change the bytes of `into` that it leaves unfilled.
    pub(crate) fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = into.filled().len();
        while into.filled().len() == start && into.remaining() > 0 {
            match self.records.state {
                _ if !self.content.is_empty() => self.take_content(into),
                State::Closed => break,
                State::Failed => {
                    return Poll::Ready(Err(invalid("an earlier TLS record was invalid")));
                }
                State::Open if whole_record(&self.undecrypted)?.is_some() => {
                    let mut bytes = mem::take(&mut self.undecrypted);
                    let length = self.records.decrypt(&mut bytes, &mut self.undecrypted)?;
                    bytes.truncate(length);
                    self.content = bytes;
                }
                State::Open if into.remaining() < 2 * MAX_RECORD_BYTES => {
                    ready!(self.poll_buffer(context))?;
                }
                State::Open => {
                    let polled = self.poll_in_place(context, into);
                    // Nothing may count as read that has not been authenticated.
                    into.set_filled(start);
                    into.advance(ready!(polled)?);
                }
            }
        }
        Poll::Ready(Ok(()))
    }

    fn take_content(&mut self, into: &mut ReadBuf<'_>) {
        let count = into.remaining().min(self.content.len() - self.taken);
        into.put_slice(&self.content[self.taken..][..count]);
        self.taken += count;
        if self.taken == self.content.len() {
            self.content = Vec::new();
            self.taken = 0;
        }
    }

    fn poll_buffer(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.undecrypted
            .reserve_exact(2 * MAX_RECORD_BYTES - self.undecrypted.len());
        let polled = pin!(self.socket.read_buf(&mut self.undecrypted)).poll(context);
        if self.undecrypted.is_empty() {
            self.undecrypted = Vec::new();
        }
        Poll::Ready(require_input(ready!(polled)?))
    }

    /// Appends records to `into`, and returns the length of the data that replaces them.
    fn poll_in_place(
        &mut self,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<usize>> {
        let start = into.filled().len();
        into.put_slice(&self.undecrypted);
        let room = into.remaining();
        ready!(Pin::new(&mut self.socket).poll_read(context, into))?;
        require_input(room - into.remaining())?;
        Poll::Ready(
            self.records
                .decrypt(&mut into.filled_mut()[start..], &mut self.undecrypted),
        )
    }
}

/// Fails at the end of the connection, which anybody on its path can cause.
pub(crate) fn require_input(count: usize) -> io::Result<()> {
    if count == 0 {
        let text = "the peer closed the connection without ending its TLS session";
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
    }
    Ok(())
}
