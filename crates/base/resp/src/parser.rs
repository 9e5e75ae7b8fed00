//! Bytes to commands.
//!
//! The parser takes arguments off the read buffer one by one, so that it never
//! looks at a byte twice and a request may arrive in any pieces. It stops
//! before the first argument that is longer than [`STREAM_THRESHOLD`], or that
//! would bring the command over [`MAX_BUFFERED`]:
//!
//! ```text
//! *5\r\n $3\r\nSET\r\n $3\r\nkey\r\n $104857600\r\n | 104857600 bytes | \r\n $2\r\nEX\r\n $2\r\n60\r\n
//! `------------- parse ---------------------------' `--- took -----' `------------ parse ----------'
//! ```
//!
//! A front sends a value to the nodes itself. In its place stands a reference, if the peer may send any:
//!
//! ```text
//! *3\r\n $3\r\nSET\r\n $3\r\nkey\r\n @104857600 7-42\r\n | \r\n
//! ```
//!
//! A peer's lengths are compared with the limits before anything is allocated, and what arguments
//! take is [claimed](super::client_memory): one for which there is no memory is too large.

use bytes::{Buf, Bytes, BytesMut};

use super::{
    client_memory::{ITEM_COST, MemoryClaim, PeerLimits, cost},
    error::ProtocolError,
    inline,
    integer::integer,
};

/// Arguments that are longer than this are not read but announced.
pub const STREAM_THRESHOLD: usize = 64 * 1024;

/// Bytes that the arguments of one command may take together: a value of
/// [`STREAM_THRESHOLD`] and a mebibyte of keys and options.
pub(super) const MAX_BUFFERED: usize = 1024 * 1024 + STREAM_THRESHOLD;

/// Most arguments of one command, as in Redis.
const MAX_ARGUMENTS: i64 = 1024 * 1024;

/// The parser makes room for so many arguments before they have come.
const USUAL_ARGUMENTS: usize = 8;

/// What a client may send that has not said who it is, as in Redis: so many arguments, each so long.
const UNKNOWN_PEER: (i64, u64) = (10, 16 * 1024);

/// Longest line, as in Redis.
pub(super) const MAX_LINE: usize = 64 * 1024;

/// One request, or the first part of it.
#[derive(Debug, Default)]
pub struct Command {
    /// The arguments that have been read.
    pub args: Vec<Bytes>,
    /// How many arguments the whole command has.
    pub count: usize,
    /// The length of the argument that follows `args`, if it was too large to be read with them.
    pub large: Option<u64>,
    /// What stands for that argument, if its bytes do not follow.
    pub reference: Option<Bytes>,
    /// What `args` take.
    pub memory: MemoryClaim,
}

/// Cuts a byte stream into commands.
#[derive(Debug, Default)]
pub struct Parser {
    /// What the peer may send.
    pub limits: PeerLimits,
    /// What is claimed for `args`.
    claim: MemoryClaim,
    /// Arguments read since the command's start, or since its last large argument.
    args: Vec<Bytes>,
    /// What `args` count for.
    buffered: usize,
    /// How many arguments the command has; none between two commands.
    count: usize,
    /// How many of them are not read yet.
    missing: usize,
    /// The length of the next argument, if its line has been read.
    length: Option<u64>,
    /// What stands for the next argument, if its bytes do not follow.
    reference: Option<Bytes>,
    /// The reference that was given last, until what follows it is read.
    given: Option<Bytes>,
    /// References of commands that were thrown away.
    pub refused: Vec<Bytes>,
    /// Bytes of a large argument that are still in the stream.
    large: Option<u64>,
    /// How much of the input has been searched for the end of a line.
    searched: usize,
}

impl Parser {
    /// Whether the input so far ends where a command does.
    pub fn is_between_commands(&self) -> bool {
        self.count == 0
    }

    /// How many bytes more than those in `input` are certainly needed.
    pub fn wanted(&self, input: &BytesMut) -> usize {
        let line_end = 2;
        let wanted = self.length.map_or(1, |length| length as usize + line_end);
        wanted.saturating_sub(input.len()).max(1)
    }

    /// The next command, or `None` if more bytes are needed.
    ///
    /// After a command with a large argument, and once that has been
    /// [taken](Self::took), this gives the rest of the same command.
    ///
    /// # Errors
    ///
    /// If `input` is no request, or a longer one than the peer may send.
    pub fn parse(&mut self, input: &mut BytesMut) -> Result<Option<Command>, ProtocolError> {
        if !self.end_large(input)? {
            return Ok(None);
        }
        self.given = None;
        while self.count == 0 {
            let begun = match input.first() {
                None => return Ok(None),
                Some(b'*') => self.begin(input)?,
                Some(_) => self.inline(input)?,
            };
            if !begun {
                return Ok(None);
            }
        }
        while self.missing > 0 {
            let Some(length) = self.length(input)? else {
                return Ok(None);
            };
            if let Some(reference) = self.reference.take() {
                self.length = None;
                self.large = Some(0);
                self.given = Some(reference.clone());
                return Ok(Some(Command {
                    large: Some(length),
                    reference: Some(reference),
                    ..self.command()
                }));
            }
            if !self.has_room_for(length) {
                self.length = None;
                self.large = Some(length);
                return Ok(Some(self.command()));
            }
            let Some(arg) = self.argument(length as usize, input)? else {
                return Ok(None);
            };
            self.keep(arg);
        }
        let command = self.command();
        self.count = 0;
        Ok(Some(command))
    }

    /// Bytes of the large argument that have not been taken from the stream.
    pub fn large(&self) -> u64 {
        self.large.unwrap_or(0)
    }

    /// Says that `count` bytes of the large argument were taken from the stream.
    pub fn took(&mut self, count: usize) {
        if let Some(large) = &mut self.large {
            *large -= count as u64;
        }
    }

    /// Throws away what `input` has of the command; `false` if more of it is to come.
    ///
    /// # Errors
    ///
    /// As of [`parse`](Self::parse).
    pub fn discard(&mut self, input: &mut BytesMut) -> Result<bool, ProtocolError> {
        self.args.clear();
        self.claim = MemoryClaim::default();
        self.refused.extend(self.given.take());
        loop {
            let here = self.large().min(input.len() as u64) as usize;
            input.advance(here);
            self.took(here);
            if !self.end_large(input)? {
                return Ok(false);
            }
            if self.missing == 0 {
                self.count = 0;
                return Ok(true);
            }
            self.large = self.length(input)?;
            self.length = None;
            if let Some(reference) = self.reference.take() {
                self.refused.push(reference);
                self.large = Some(0);
            }
            if self.large.is_none() {
                return Ok(false);
            }
        }
    }

    /// Reads the line `*count`; `false` if it is not whole.
    fn begin(&mut self, input: &mut BytesMut) -> Result<bool, ProtocolError> {
        let Some(end) = self.line_end(input, ProtocolError::CountTooLong)? else {
            return Ok(false);
        };
        let count = integer(&input[1..end]).filter(|&count| count <= MAX_ARGUMENTS);
        input.advance(end + 2);
        let count = count.ok_or(ProtocolError::InvalidCount)?;
        if self.limits.is_unknown && count > UNKNOWN_PEER.0 {
            return Err(ProtocolError::UnknownPeerCount);
        }
        // Like Redis: an empty or a null array is no command, and not an error.
        self.count = count.max(0) as usize;
        self.missing = self.count;
        self.args = Vec::with_capacity(self.count.min(USUAL_ARGUMENTS));
        Ok(true)
    }

    /// Reads an inline command; `false` if it is not whole.
    fn inline(&mut self, input: &mut BytesMut) -> Result<bool, ProtocolError> {
        let Some(end) = self.find(b'\n', input, ProtocolError::InlineTooLong)? else {
            return Ok(false);
        };
        let line = &input[..end];
        self.args = inline::split(line.strip_suffix(b"\r").unwrap_or(line))?;
        input.advance(end + 1);
        if !self.claim.cover(&self.limits.memory, cost(&self.args)) {
            return Err(ProtocolError::InlineTooLong);
        }
        self.count = self.args.len();
        Ok(true)
    }

    /// The length of the next argument, reading its line if need be.
    fn length(&mut self, input: &mut BytesMut) -> Result<Option<u64>, ProtocolError> {
        if self.length.is_none()
            && let Some(end) = self.line_end(input, ProtocolError::LengthTooLong)?
        {
            let text = match input[..end].split_first() {
                Some((b'$', text)) => text,
                Some((b'@', text)) if self.limits.may_refer => {
                    let end = text.iter().position(|byte| *byte == b' ');
                    let (length, reference) = text.split_at(end.unwrap_or(text.len()));
                    self.reference = Some(Bytes::copy_from_slice(reference.trim_ascii()));
                    length
                }
                first => {
                    let found = first.map_or(b' ', |(first, _)| *first);
                    return Err(ProtocolError::NotABulkString(printable(found)));
                }
            };
            let length = integer(text).and_then(|length| u64::try_from(length).ok());
            let length = length.ok_or(ProtocolError::InvalidLength)?;
            if self.limits.is_unknown && length > UNKNOWN_PEER.1 {
                return Err(ProtocolError::UnknownPeerLength);
            }
            self.length = Some(length);
            input.advance(end + 2);
        }
        Ok(self.length)
    }

    fn has_room_for(&mut self, length: u64) -> bool {
        let before = self.buffered + ITEM_COST;
        let room = MAX_BUFFERED.saturating_sub(before);
        length <= STREAM_THRESHOLD.min(room) as u64
            && self
                .claim
                .cover(&self.limits.memory, before + length as usize)
    }

    /// Splits an argument and the end of its line off `input`.
    fn argument(
        &mut self,
        length: usize,
        input: &mut BytesMut,
    ) -> Result<Option<Bytes>, ProtocolError> {
        let Some(end) = input.get(length..length + 2) else {
            return Ok(None);
        };
        if end != b"\r\n" {
            return Err(ProtocolError::NoLineEnd);
        }
        let mut arg = input.split_to(length + 2);
        arg.truncate(length);
        Ok(Some(arg.freeze()))
    }

    fn keep(&mut self, arg: Bytes) {
        self.buffered += ITEM_COST + arg.len();
        self.args.push(arg);
        self.length = None;
        self.missing -= 1;
    }

    /// Reads the end of the large argument's line, if that is what comes next; `false` if it is not whole.
    fn end_large(&mut self, input: &mut BytesMut) -> Result<bool, ProtocolError> {
        let Some(left) = self.large else {
            return Ok(true);
        };
        if left > 0 || self.argument(0, input)?.is_none() {
            return Ok(false);
        }
        self.large = None;
        self.missing -= 1;
        Ok(true)
    }

    fn command(&mut self) -> Command {
        self.buffered = 0;
        Command {
            memory: std::mem::take(&mut self.claim),
            args: std::mem::take(&mut self.args),
            count: self.count,
            large: self.large,
            reference: None,
        }
    }

    /// Where the CRLF of the line stands with which `input` begins.
    fn line_end(
        &mut self,
        input: &[u8],
        too_long: ProtocolError,
    ) -> Result<Option<usize>, ProtocolError> {
        match self.find(b'\r', input, too_long)? {
            Some(end) if input[end + 1] != b'\n' => Err(ProtocolError::NoLineEnd),
            end => Ok(end),
        }
    }

    /// Where `end` stands in `input`. For a carriage return it waits until the next byte is there.
    fn find(
        &mut self,
        end: u8,
        input: &[u8],
        too_long: ProtocolError,
    ) -> Result<Option<usize>, ProtocolError> {
        let found = input[self.searched..].iter().position(|&byte| byte == end);
        let at = self.searched + found.unwrap_or(input.len() - self.searched);
        if at > MAX_LINE {
            return Err(too_long);
        }
        let follower = usize::from(end == b'\r');
        if at + follower >= input.len() {
            self.searched = at;
            return Ok(None);
        }
        self.searched = 0;
        Ok(Some(at))
    }
}

fn printable(byte: u8) -> char {
    match byte {
        b' '..=b'~' => char::from(byte),
        _ => ' ',
    }
}

#[cfg(test)]
mod tests;
