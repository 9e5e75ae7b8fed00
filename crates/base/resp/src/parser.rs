//! Parses a byte stream into commands.
//!
//! The parser consumes arguments from the read buffer one at a time, so it never scans a byte twice
//! and a request may arrive in arbitrary pieces. It stops before the first argument that is longer
//! than [`STREAM_THRESHOLD`] or would make the command exceed [`MAX_BUFFERED`]:
//!
//! ```text
//! *5\r\n $3\r\nSET\r\n $3\r\nkey\r\n $104857600\r\n | 104857600 bytes | \r\n $2\r\nEX\r\n $2\r\n60\r\n
//! `------------- parse ---------------------------' `-- consume ---' `------------ parse ----------'
//! ```
//!
//! A front sends values to the nodes itself, and replaces them with references if that is allowed:
//!
//! ```text
//! *3\r\n $3\r\nSET\r\n $3\r\nkey\r\n @104857600 7-42\r\n | \r\n
//! ```
//!
//! Lengths are checked against the limits before anything is allocated, and memory for arguments is
//! [claimed](super::client_memory). An argument whose claim fails is treated as large.

use bytes::{Buf, Bytes, BytesMut};

use super::{
    client_memory::{ITEM_COST, MemoryClaim, PeerLimits, cost},
    error::ProtocolError,
    inline,
    integer::integer,
};

/// Arguments longer than this many bytes are streamed instead of buffered.
pub const STREAM_THRESHOLD: usize = 64 * 1024;

/// Maximum total size of a command's buffered arguments: a value of [`STREAM_THRESHOLD`] bytes plus
/// 1 MiB of keys and options.
pub(super) const MAX_BUFFERED: usize = 1024 * 1024 + STREAM_THRESHOLD;

/// Maximum number of arguments in a command, as in Redis.
const MAX_ARGUMENTS: i64 = 1024 * 1024;

/// Number of argument slots to preallocate.
const USUAL_ARGUMENTS: usize = 8;

/// Maximum argument count and length for an unauthenticated client, as in Redis.
const UNAUTHENTICATED_LIMITS: (i64, u64) = (10, 16 * 1024);

/// Maximum line length, as in Redis.
pub(super) const MAX_LINE: usize = 64 * 1024;

/// A command, or the part of it up to a large argument.
#[derive(Debug, Default)]
pub struct Command {
    /// The arguments that have been read.
    pub args: Vec<Bytes>,
    /// Total number of arguments in the command.
    pub count: usize,
    /// The length of the argument after `args`, if it is too large to buffer.
    pub large: Option<u64>,
    /// The reference that replaces the large argument, if its bytes are not in the stream.
    pub reference: Option<Bytes>,
    /// The memory claim for `args`.
    pub memory: MemoryClaim,
}

/// An incremental command parser.
#[derive(Debug, Default)]
pub struct Parser {
    /// The limits on the peer's requests.
    pub limits: PeerLimits,
    /// The memory claim for `args`.
    claim: MemoryClaim,
    /// Arguments read since the command's start, or since its last large argument.
    args: Vec<Bytes>,
    /// The cost of `args` in bytes.
    buffered: usize,
    /// Total number of arguments in the current command, or 0 between commands.
    count: usize,
    /// Number of arguments not read yet.
    missing: usize,
    /// The length of the next argument, if its line has been read.
    length: Option<u64>,
    /// The reference that replaces the next argument, if its bytes are not in the stream.
    reference: Option<Bytes>,
    /// The reference most recently returned, kept until parsing continues past it.
    last_reference: Option<Bytes>,
    /// The references of discarded commands.
    pub discarded_references: Vec<Bytes>,
    /// Bytes of a large argument that are still in the stream.
    large: Option<u64>,
    /// True if the next argument is large, but [buffered](Self::buffer_large).
    buffers_large: bool,
    /// Number of input bytes already searched for a line ending.
    searched: usize,
}

impl Parser {
    /// Returns whether the parser is at a command boundary.
    pub fn is_between_commands(&self) -> bool {
        self.count == 0
    }

    /// Returns a lower bound on the bytes needed in addition to `input`.
    pub fn bytes_needed(&self, input: &BytesMut) -> usize {
        let line_end = 2;
        let wanted = self.length.map_or(1, |length| length as usize + line_end);
        wanted.saturating_sub(input.len()).max(1)
    }

    /// Returns the next command, or `None` if more bytes are needed.
    ///
    /// After a large argument has been [consumed](Self::consume), returns the rest of its command.
    ///
    /// # Errors
    ///
    /// Fails if `input` is not a valid request or exceeds the peer's limits.
    pub fn parse(&mut self, input: &mut BytesMut) -> Result<Option<Command>, ProtocolError> {
        if !self.end_large(input)? {
            return Ok(None);
        }
        self.last_reference = None;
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
                self.last_reference = Some(reference.clone());
                return Ok(Some(Command {
                    large: Some(length),
                    reference: Some(reference),
                    ..self.command()
                }));
            }
            if !self.buffers_large && !self.try_reserve(length) {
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

    /// Takes back the command that was just parsed, to return it again with its large argument
    /// buffered. Returns `command` if that argument is a reference, or no memory is spare.
    pub fn buffer_large(&mut self, mut command: Command) -> Option<Command> {
        let (Some(length), None) = (command.large, &command.reference) else {
            return Some(command);
        };
        let buffered = cost(&command.args);
        let total = length.saturating_add((buffered + ITEM_COST) as u64);
        let (claim, memory) = (&mut command.memory, &self.limits.memory);
        if total > MAX_BUFFERED as u64 || !claim.grow_if_spare(memory, total as usize) {
            return Some(command);
        }
        self.args = command.args;
        self.claim = command.memory;
        self.buffered = buffered;
        self.length = self.large.take();
        self.buffers_large = true;
        None
    }

    /// Returns the number of bytes of the large argument that remain in the stream.
    pub fn large(&self) -> u64 {
        self.large.unwrap_or(0)
    }

    /// Records that the caller has read `count` bytes of the large argument from the stream.
    pub fn consume(&mut self, count: usize) {
        if let Some(large) = &mut self.large {
            *large -= count as u64;
        }
    }

    /// Discards the current command's bytes from `input`. Returns `false` if more are to arrive.
    ///
    /// # Errors
    ///
    /// See [`parse`](Self::parse).
    pub fn discard(&mut self, input: &mut BytesMut) -> Result<bool, ProtocolError> {
        self.args.clear();
        self.claim = MemoryClaim::default();
        self.discarded_references.extend(self.last_reference.take());
        loop {
            let here = self.large().min(input.len() as u64) as usize;
            input.advance(here);
            self.consume(here);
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
                self.discarded_references.push(reference);
                self.large = Some(0);
            }
            if self.large.is_none() {
                return Ok(false);
            }
        }
    }

    /// Parses the line `*count`. Returns `false` if it is incomplete.
    fn begin(&mut self, input: &mut BytesMut) -> Result<bool, ProtocolError> {
        let Some(end) = self.line_end(input, ProtocolError::CountTooLong)? else {
            return Ok(false);
        };
        let count = integer(&input[1..end]).filter(|&count| count <= MAX_ARGUMENTS);
        input.advance(end + 2);
        let count = count.ok_or(ProtocolError::InvalidCount)?;
        if self.limits.is_unauthenticated && count > UNAUTHENTICATED_LIMITS.0 {
            return Err(ProtocolError::UnauthenticatedCount);
        }
        // As in Redis, an empty or null array is ignored.
        self.count = count.max(0) as usize;
        self.missing = self.count;
        self.args = Vec::with_capacity(self.count.min(USUAL_ARGUMENTS));
        Ok(true)
    }

    /// Parses an inline command. Returns `false` if it is incomplete.
    fn inline(&mut self, input: &mut BytesMut) -> Result<bool, ProtocolError> {
        let Some(end) = self.find(b'\n', input, ProtocolError::InlineTooLong)? else {
            return Ok(false);
        };
        let line = &input[..end];
        self.args = inline::split(line.strip_suffix(b"\r").unwrap_or(line))?;
        input.advance(end + 1);
        if !self.claim.grow_to(&self.limits.memory, cost(&self.args)) {
            return Err(ProtocolError::InlineTooLong);
        }
        self.count = self.args.len();
        Ok(true)
    }

    /// Returns the length of the next argument, parsing its header line if necessary.
    fn length(&mut self, input: &mut BytesMut) -> Result<Option<u64>, ProtocolError> {
        if self.length.is_none()
            && let Some(end) = self.line_end(input, ProtocolError::LengthTooLong)?
        {
            let text = match input[..end].split_first() {
                Some((b'$', text)) => text,
                Some((b'@', text)) if self.limits.allows_references => {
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
            if self.limits.is_unauthenticated && length > UNAUTHENTICATED_LIMITS.1 {
                return Err(ProtocolError::UnauthenticatedLength);
            }
            self.length = Some(length);
            input.advance(end + 2);
        }
        Ok(self.length)
    }

    fn try_reserve(&mut self, length: u64) -> bool {
        let before = self.buffered + ITEM_COST;
        let room = MAX_BUFFERED.saturating_sub(before);
        length <= STREAM_THRESHOLD.min(room) as u64
            && self
                .claim
                .grow_to(&self.limits.memory, before + length as usize)
    }

    /// Splits an argument and its line ending off `input`.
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
        self.buffers_large = false;
        self.length = None;
        self.missing -= 1;
    }

    /// Consumes the line ending after a large argument, if any. Returns `false` if that argument is
    /// incomplete.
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

    /// Returns the position of the CRLF that ends the first line of `input`.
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

    /// Returns the position of `end` in `input`. A CR is only reported once a byte follows it.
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
