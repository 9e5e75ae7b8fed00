//! The receiving half of a connection.
//!
//! Small arguments are split off one read buffer. A large value is read by
//! [`Value`], each piece to its last byte and no further, into a buffer of its
//! own: payload is copied only where it was read together with its header.
//!
//! A peer may be silent between commands for as long as it likes, unless that is
//! limited, but not within one, where it holds buffers.

use std::{io, mem, time::Duration};

use bytes::{BufMut, Bytes, BytesMut};
use infinicache_host::clock::within;
use infinicache_resp::{Command, Parser, PeerLimits};
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    time,
};

use super::{error::Error, received::Received, timeouts::Timeouts, turns::Turns};

/// How many bytes are read at once while arguments are small.
pub(super) const READ_AHEAD: usize = 16 * 1024;

/// A buffer is read into until so little of it is left: one to which arguments refer is a new one
/// afterwards, and a peer that sends a few bytes at a time must not get one for each.
const LEAST_READ: usize = READ_AHEAD / 4;

/// What a connection receives from.
pub trait Input: AsyncRead + Unpin + Send {}
impl<R: AsyncRead + Unpin + Send> Input for R {}

/// The receiving half of a connection.
#[derive(Debug)]
pub(super) struct Reader<R> {
    socket: R,
    /// Read, but not yet part of a command.
    ahead: BytesMut,
    parser: Parser,
    timeouts: Timeouts,
    pub(super) turns: Turns,
    received: Received,
    /// Whether the last read was full: there may be more to be read at once.
    may_have_more: bool,
    /// Why a value could not be read; nothing can be read after it.
    failure: Option<Error>,
}

impl<R> Reader<R> {
    /// The same with another socket, and the one before.
    pub(super) fn exchange<T>(self, socket: T) -> (Reader<T>, R) {
        let reader = Reader {
            socket,
            ahead: self.ahead,
            parser: self.parser,
            timeouts: self.timeouts,
            turns: self.turns,
            received: self.received,
            may_have_more: self.may_have_more,
            failure: self.failure,
        };
        (reader, self.socket)
    }
}

impl<R: Input> Reader<R> {
    pub(super) fn new(socket: R, timeouts: Timeouts) -> Self {
        Self {
            socket,
            ahead: BytesMut::new(),
            parser: Parser::default(),
            timeouts,
            turns: Turns::default(),
            received: Received::default(),
            may_have_more: false,
            failure: None,
        }
    }

    /// How much the peer has sent.
    pub(super) fn received(&self) -> Received {
        self.received.clone()
    }

    /// The socket, and what was read from it but is not part of a command yet.
    pub(super) fn into_parts(self) -> (R, BytesMut) {
        (self.socket, self.ahead)
    }

    /// What the peer may send.
    pub(super) fn limits(&mut self) -> &mut PeerLimits {
        &mut self.parser.limits
    }

    /// The next command, if it has been received.
    pub(super) fn parse(&mut self) -> Result<Option<Command>, Error> {
        // As it is most times: a session asks more than once whether a command is ready.
        if self.ahead.is_empty() {
            return Ok(None);
        }
        Ok(self.parser.parse(&mut self.ahead)?)
    }

    /// Waits for more bytes; `false` if the peer left between two commands.
    ///
    /// # Errors
    ///
    /// [`Error::Idle`] between two commands: it can be waited on.
    ///
    /// # Cancellation
    ///
    /// Safe: what was received is kept.
    pub(super) async fn fill(&mut self) -> Result<bool, Error> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        let needed = self.parser.wanted(&self.ahead);
        let wanted = needed.max(READ_AHEAD);
        if self.ahead.capacity() - self.ahead.len() < needed.max(LEAST_READ) {
            self.ahead.reserve(wanted);
        }
        let idle = self.parser.is_between_commands() && self.ahead.is_empty();
        if mem::take(&mut self.may_have_more) {
            self.turns.next().await;
        }
        let most = wanted.min(self.ahead.capacity() - self.ahead.len());
        let mut room = (&mut self.ahead).limit(wanted);
        let receive = self.socket.read_buf(&mut room);
        let count = match (idle, self.timeouts.idle) {
            (true, None) => receive.await?,
            (true, Some(limit)) => match time::timeout(limit, receive).await {
                Ok(received) => received?,
                Err(_) => return Err(Error::Idle(limit)),
            },
            (false, _) => in_time(self.timeouts.stall, receive).await?,
        };
        self.received.add(count);
        self.may_have_more = count >= most;
        match count {
            0 if idle => Ok(false),
            0 => Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            _ => Ok(true),
        }
    }

    /// References of commands that were thrown away.
    pub(super) fn take_refused(&mut self) -> Vec<Bytes> {
        mem::take(&mut self.parser.refused)
    }

    /// The large argument, as a stream.
    pub(super) fn value(&mut self) -> Value<'_, R> {
        Value(self)
    }

    /// The arguments after the large one, which has been read.
    pub(super) async fn rest(&mut self) -> Result<Command, Error> {
        loop {
            if let Some(command) = self.parse()? {
                return Ok(command);
            }
            self.fill().await?;
        }
    }

    /// Throws away what is here of the command; `false` if more of it is to come.
    pub(super) fn discard(&mut self) -> Result<bool, Error> {
        match self.failure.take() {
            Some(failure) => Err(failure),
            None => Ok(self.parser.discard(&mut self.ahead)?),
        }
    }

    /// Receives and throws away whatever comes until the peer closes, to a limit.
    pub(super) async fn linger(&mut self, limit: usize) {
        let mut left = limit;
        while left > 0 {
            self.ahead.clear();
            self.ahead.reserve(READ_AHEAD);
            match self.socket.read_buf(&mut self.ahead).await {
                Ok(1..) => left = left.saturating_sub(self.ahead.len()),
                _ => return,
            }
        }
    }

    /// The next `length` bytes of the large argument.
    ///
    /// # Cancellation
    ///
    /// What was received is lost, but what follows can be read.
    pub(super) async fn piece(&mut self, length: usize) -> Result<Bytes, Error> {
        let mut piece = BytesMut::with_capacity(length);
        let head = self.ahead.len().min(length);
        piece.put(self.ahead.split_to(head));
        self.parser.took(head);
        while piece.len() < length {
            let rest = length - piece.len();
            let mut room = (&mut piece).limit(rest);
            let receive = self.socket.read_buf(&mut room);
            let count = in_time(self.timeouts.stall, receive).await?;
            if count == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
            self.received.add(count);
            self.parser.took(count);
        }
        Ok(piece.freeze())
    }
}

async fn in_time(
    limit: Duration,
    receive: impl Future<Output = io::Result<usize>>,
) -> Result<usize, Error> {
    let received = within(limit, receive).await;
    Ok(received.ok_or(Error::Stalled(limit))??)
}

/// A value on its way in. What is not read of it has to be discarded.
#[derive(Debug)]
pub struct Value<'a, R>(&'a mut Reader<R>);

impl<R: Input> Value<'_, R> {
    /// The next `length` bytes; fewer only at the end of the value.
    ///
    /// # Errors
    ///
    /// If the connection fails, or the client makes no progress. There is nothing more to be read
    /// then.
    pub async fn read(&mut self, length: usize) -> io::Result<Bytes> {
        let Self(reader) = self;
        if reader.failure.is_some() {
            return Err(io::ErrorKind::NotConnected.into());
        }
        // Its end is not more of a flood, and the units wait for the commit that follows it.
        reader.may_have_more = false;
        let left = usize::try_from(reader.parser.large()).unwrap_or(usize::MAX);
        match reader.piece(length.min(left)).await {
            Ok(piece) => Ok(piece),
            Err(failure) => {
                let error = match &failure {
                    Error::Io(error) => io::Error::new(error.kind(), error.to_string()),
                    other => io::Error::new(io::ErrorKind::TimedOut, other.to_string()),
                };
                reader.failure = Some(failure);
                Err(error)
            }
        }
    }
}
