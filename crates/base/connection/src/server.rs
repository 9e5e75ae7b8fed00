//! A connection: commands in, replies out.

mod whole;

use std::{io, pin::pin, time::Duration};

use bytes::{Buf, Bytes, BytesMut};
use infinicache_resp::{Command, MemoryClaim, Outbox, PeerLimits, ProtocolError};
use tokio::{io::AsyncWriteExt, time};

use super::{
    error::Error,
    reader::{Input, Reader, Value},
    timeouts::Timeouts,
    turns::Turns,
    writer::{Output, Writer},
};

/// Queued replies are sent once they are this many bytes, even if more commands wait.
const FLUSH_AT: usize = 64 * 1024;

/// How long, and to how many bytes, a peer is listened to after its connection
/// was refused. Closing while its bytes are unread would reset the connection,
/// and it might never see why.
const LINGER: (Duration, usize) = (Duration::from_secs(1), 1024 * 1024);

/// The two halves of a connection's socket, and what was read ahead from it.
#[derive(Debug)]
pub struct ConnectionParts<R, W> {
    /// What the connection receives from.
    pub reader: R,
    /// What it sends to.
    pub writer: W,
    /// What was read, and is part of no command yet.
    pub ahead: BytesMut,
}

/// Reads commands and sends replies.
#[derive(Debug)]
pub struct Connection<R, W> {
    reader: Reader<R>,
    /// None while it is [lent](Self::lend).
    writer: Option<Writer<W>>,
    /// Replies that are to be sent.
    replies: Outbox,
    /// What was parsed already, and is to be run next.
    next: Option<Result<Command, Error>>,
    /// Whether more is to come of a command of which the rest is thrown away.
    is_discarding: bool,
    /// How many commands have been taken.
    taken: u64,
    /// What the arguments of the command take of which large ones were [taken](Self::take_large).
    held: (MemoryClaim, MemoryClaim),
}

impl<R: Input, W: Output> Connection<R, W> {
    /// A connection whose peer may be silent for so long.
    pub fn new(reader: R, writer: W, timeouts: Timeouts) -> Self {
        let reader = Reader::new(reader, timeouts);
        let writer = Writer::new(writer, timeouts.stall, reader.received());
        Self {
            reader,
            writer: Some(writer),
            replies: Outbox::default(),
            next: None,
            is_discarding: false,
            taken: 0,
            held: Default::default(),
        }
    }

    /// What the peer may send.
    pub fn limits(&mut self) -> &mut PeerLimits {
        self.reader.limits()
    }

    /// The peer waits among these to be read on when it sends much.
    pub fn take_turns(&mut self, turns: Turns) {
        self.reader.turns = turns;
    }

    /// The next command; `None` if the peer left, or `stop` completed, before there was one.
    ///
    /// Replies are to be [sent](Self::flush_if_due) before.
    ///
    /// # Errors
    ///
    /// When the connection cannot go on, but for [`Error::Idle`], after which it can.
    pub async fn next_command(&mut self, stop: impl Future) -> Result<Option<Command>, Error> {
        let mut stop = pin!(stop);
        self.held = Default::default();
        loop {
            let command = match self.next.take() {
                Some(next) => Some(next?),
                None => self.parse()?,
            };
            if command.is_some() {
                self.taken += 1;
                return Ok(command);
            }
            tokio::select! {
                biased;
                more = self.reader.fill() => if !more? {
                    return Ok(None);
                },
                _ = &mut stop => return Ok(None),
            }
        }
    }

    /// Whether the next command has been received already, and nothing is wrong with it.
    pub fn is_ready(&mut self) -> bool {
        if self.next.is_none() {
            self.next = self.parse().transpose();
        }
        matches!(self.next, Some(Ok(_)))
    }

    /// The next command, if it has been received, and all of one before that is thrown away.
    fn parse(&mut self) -> Result<Option<Command>, Error> {
        if self.is_discarding {
            self.is_discarding = !self.reader.discard()?;
        }
        if self.is_discarding {
            return Ok(None);
        }
        self.reader.parse()
    }

    /// The next command, if it has been received already. What is wrong with it is reported later.
    pub fn ready(&mut self) -> Option<Command> {
        if !self.is_ready() {
            return None;
        }
        self.held = Default::default();
        self.taken += 1;
        self.next.take()?.ok()
    }

    /// Leaves the command that was [ready](Self::ready) for later.
    pub fn put_back(&mut self, command: Command) {
        self.next = Some(Ok(command));
        self.taken -= 1;
    }

    /// How many commands have been taken, but for those that were [put back](Self::put_back).
    pub fn taken(&self) -> u64 {
        self.taken
    }

    /// The argument that was too large to come with the command, as a stream.
    pub fn value(&mut self) -> Value<'_, R> {
        self.reader.value()
    }

    /// The arguments after the large one, which has been read to its end.
    pub async fn rest(&mut self) -> Result<Command, Error> {
        self.reader.rest().await
    }

    /// Throws away what has not been read of a command, in bounded memory. What is yet to come of it
    /// is thrown away as it comes, before the next command: the answer does not wait for that.
    ///
    /// # Errors
    ///
    /// If it was the connection that failed while its value was read.
    pub async fn discard_rest(&mut self) -> Result<(), Error> {
        self.is_discarding = !self.reader.discard()?;
        Ok(())
    }

    /// What a front refers to in commands that were thrown away: nothing else will take it.
    pub fn take_refused(&mut self) -> Vec<Bytes> {
        self.reader.take_refused()
    }

    /// Where replies are queued.
    pub fn replies(&mut self) -> &mut Outbox {
        &mut self.replies
    }

    /// Sends what is queued if that is due: no whole command is left to answer with it, or it is much.
    /// `false` if the peer takes nothing for so long; what is left stays queued.
    ///
    /// # Cancellation
    ///
    /// Safe: what was not sent stays queued.
    pub async fn flush_if_due(&mut self, timeout: Duration) -> Result<bool, Error> {
        self.held = Default::default();
        let is_due = self.is_reply_due();
        match &mut self.writer {
            Some(writer) if is_due => writer.send_for(&mut self.replies, timeout).await,
            _ => Ok(true),
        }
    }

    /// Whether what is queued is to be sent: it is much, or not all of the next command has been
    /// received.
    pub fn is_reply_due(&mut self) -> bool {
        self.replies.has_remaining()
            && (self.replies.remaining() >= FLUSH_AT
                || !self.is_ready()
                || !matches!(&self.next, Some(Ok(next)) if next.large.is_none()))
    }

    /// The sending half, unless it is lent already. Until it is given back, replies are queued.
    pub fn lend(&mut self) -> Option<Writer<W>> {
        self.writer.take()
    }

    /// Takes the sending half back.
    pub fn take_back(&mut self, writer: Writer<W>) {
        self.writer = Some(writer);
    }

    /// Sends what is queued, then the reason why the connection is closed, and closes it.
    pub async fn refuse(mut self, reason: ProtocolError) {
        let reason = format!("ERR Protocol error: {reason}");
        self.replies.error(reason.as_bytes());
        self.close().await;
    }

    /// Sends what is queued, and closes the connection so that the peer can read it.
    pub async fn close(mut self) {
        if self.flush().await.is_err() {
            return;
        }
        if let Some(writer) = &mut self.writer
            && writer.socket.shutdown().await.is_err()
        {
            return;
        }
        let (limit, bytes) = LINGER;
        let _ = time::timeout(limit, self.reader.linger(bytes)).await;
    }

    /// The same, once `adopt` has made other halves of the socket's.
    ///
    /// # Errors
    ///
    /// Those of `adopt`, and [`io::ErrorKind::NotConnected`] while the sending half is lent.
    pub fn adopted(self, adopt: impl FnOnce(R, W) -> io::Result<(R, W)>) -> io::Result<Self> {
        let writer = self.writer.ok_or(io::ErrorKind::NotConnected)?;
        let (reader, read_half) = self.reader.exchange(());
        let (writer, write_half) = writer.exchange(());
        let (read_half, write_half) = adopt(read_half, write_half)?;
        Ok(Self {
            reader: reader.exchange(read_half).0,
            writer: Some(writer.exchange(write_half).0),
            ..self
        })
    }

    /// Sends what is queued, and gives the socket away.
    ///
    /// # Errors
    ///
    /// When the connection cannot go on, or the sending half is lent.
    pub async fn into_parts(mut self) -> Result<ConnectionParts<R, W>, Error> {
        self.flush().await?;
        let (reader, ahead) = self.reader.into_parts();
        let writer = self
            .writer
            .ok_or(io::Error::from(io::ErrorKind::NotConnected))?;
        Ok(ConnectionParts {
            reader,
            writer: writer.socket,
            ahead,
        })
    }

    async fn flush(&mut self) -> Result<(), Error> {
        match &mut self.writer {
            Some(writer) => writer.send(&mut self.replies).await,
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
