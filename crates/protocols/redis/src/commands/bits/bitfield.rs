//! ```text
//! BITFIELD key [GET encoding offset | [OVERFLOW WRAP | SAT | FAIL]
//!     SET encoding offset value | INCRBY encoding offset increment ...]
//! BITFIELD_RO key [GET encoding offset ...]
//! ```
//!
//! Reads and writes integers of arbitrary width at bit offsets. An encoding is `i` (signed) or `u`
//! followed by the width in bits. An offset is in bits or, after `#`, in multiples of that width.
//! The command is atomic, and each operation sees the effects of the previous ones.
//!
//! Only the bytes of a large value that contain the integers are read.

mod field;

use std::{collections::BTreeMap, ops::Range};

use bytes::Bytes;
use infinicache_cache::{Keyspace, ObjectRef};
use redis_protocol::resp2::types::BytesFrame;

use self::field::{Field, FieldOperation, Overflow, SPAN};
use crate::{
    arguments::{integer, key, word},
    commands::strings::edit::MAX_SIZE_BY_OFFSET,
    error_reply::{Answer, ErrorReply},
    value::{
        read, splice,
        splice::{IN_PLACE, Segment},
    },
};

pub(crate) async fn run(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let key = key(&args[1])?;
    let held = keyspace.hold(std::slice::from_ref(key)).await;
    let value = held.find(key).await?;
    let operations = parse(&args[2..], offset_limit(value.as_ref()))?;
    let mut patched = Patched::new(&held, value).await?;
    let answers = patched.run(&operations).await?;
    if let Some(parts) = patched.new_segments(&operations) {
        splice::store(&held, key, patched.value, parts, IN_PLACE).await?;
    }
    Ok(answers)
}

pub(crate) async fn run_read_only(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let value = keyspace.find(key(&args[1])?).await?;
    let operations = parse(&args[2..], offset_limit(value.as_ref()))?;
    if operations.iter().any(|(_, operation)| operation.writes()) {
        return Err(ErrorReply::text(
            "ERR BITFIELD_RO only supports the GET subcommand",
        ));
    }
    Patched::new(keyspace, value).await?.run(&operations).await
}

/// Returns the exclusive upper bound for offsets into `value`, in bytes.
fn offset_limit(value: Option<&ObjectRef>) -> u64 {
    value.map_or(0, ObjectRef::size).max(MAX_SIZE_BY_OFFSET)
}

fn parse(mut args: &[Bytes], longest: u64) -> Result<Vec<(Field, FieldOperation)>, ErrorReply> {
    let mut operations = Vec::new();
    let mut overflow = Overflow::Wrap;
    while let [name, rest @ ..] = args {
        let (field, operation);
        (field, operation, args) = match (word(name).as_str(), rest) {
            ("GET", [encoding, offset, rest @ ..]) => {
                let field = Field::parse(encoding, offset, longest)?;
                (field, FieldOperation::Get, rest)
            }
            ("SET", [encoding, offset, number, rest @ ..]) => {
                let field = Field::parse(encoding, offset, longest)?;
                let operation = FieldOperation::Set(integer(number)?, overflow);
                (field, operation, rest)
            }
            ("INCRBY", [encoding, offset, number, rest @ ..]) => {
                let field = Field::parse(encoding, offset, longest)?;
                let operation = FieldOperation::Increment(integer(number)?, overflow);
                (field, operation, rest)
            }
            ("OVERFLOW", [name, rest @ ..]) => {
                (overflow, args) = (Overflow::parse(name)?, rest);
                continue;
            }
            _ => return Err(ErrorReply::SYNTAX),
        };
        operations.push((field, operation));
    }
    Ok(operations)
}

/// A value with an overlay of modified bytes.
struct Patched<'a> {
    keyspace: &'a Keyspace,
    value: Option<ObjectRef>,
    /// The entire value, if it is small.
    contents: Option<Bytes>,
    written: BTreeMap<u64, u8>,
}

impl<'a> Patched<'a> {
    async fn new(keyspace: &'a Keyspace, value: Option<ObjectRef>) -> Result<Self, ErrorReply> {
        let small = value
            .clone()
            .filter(|value| keyspace.is_small(value.size()));
        let whole = match small {
            Some(value) => Some(read::all(keyspace, value).await?.ok_or(read::LOST)?),
            None => None,
        };
        Ok(Self {
            keyspace,
            value,
            contents: whole,
            written: BTreeMap::new(),
        })
    }

    fn size(&self) -> u64 {
        self.value.as_ref().map_or(0, ObjectRef::size)
    }

    /// Runs `operations` in order and returns their replies.
    async fn run(&mut self, operations: &[(Field, FieldOperation)]) -> Answer {
        let mut answers = Vec::with_capacity(operations.len());
        for (field, operation) in operations {
            let bytes = self.bytes(field.first_byte()).await?;
            let before = field.read(bytes);
            let (after, answer) = operation.apply(*field, before);
            if after != before {
                let places = field.first_byte()..;
                let changes = places.zip(bytes.into_iter().zip(field.write(bytes, after)));
                let changes = changes.filter(|(_, (before, after))| before != after);
                self.written
                    .extend(changes.map(|(at, (_, after))| (at, after)));
            }
            answers.push(answer.map_or(BytesFrame::Null, |it| BytesFrame::Integer(it as i64)));
        }
        Ok(BytesFrame::Array(answers))
    }

    /// Reads [`SPAN`] bytes starting at `first`, padded with zeros past the end of the value.
    async fn bytes(&self, first: u64) -> Result<[u8; SPAN], ErrorReply> {
        let size = self.size();
        let range = first.min(size)..(first + SPAN as u64).min(size);
        let bytes = match (&self.contents, &self.value) {
            (Some(whole), _) => whole.slice(range.start as usize..range.end as usize),
            (None, Some(value)) => {
                let bytes = read::part(self.keyspace, value.clone(), range).await?;
                bytes.ok_or(read::LOST)?
            }
            (None, None) => Bytes::new(),
        };
        Ok(std::array::from_fn(|at| {
            let written = self.written.get(&(first + at as u64));
            written.or(bytes.get(at)).copied().unwrap_or(0)
        }))
    }

    /// Returns the segments of the new value, or `None` if it is unchanged. As in Redis, the value
    /// grows to cover every write operation, even one that changed nothing.
    fn new_segments(&self, operations: &[(Field, FieldOperation)]) -> Option<Vec<Segment>> {
        let before = self.size();
        let writes = operations
            .iter()
            .filter(|(_, operation)| operation.writes());
        let size = writes.map(|(field, _)| field.end()).fold(before, u64::max);
        if size == before && self.written.is_empty() {
            return None;
        }
        let (mut parts, mut run, mut at) = (Vec::new(), Vec::new(), 0);
        for (place, byte) in &self.written {
            if *place > at {
                parts.push(Segment::Bytes(std::mem::take(&mut run).into()));
                parts.extend(self.unwritten(at..*place));
            }
            run.push(*byte);
            at = place + 1;
        }
        parts.push(Segment::Bytes(run.into()));
        parts.extend(self.unwritten(at..size));
        Some(parts)
    }

    /// Returns the segments for `range` of the original value, padded with zeros past its end.
    fn unwritten(&self, range: Range<u64>) -> [Segment; 2] {
        let size = self.size();
        let old = range.start.min(size)..range.end.min(size);
        let zeros = range.end.max(size) - range.start.max(size);
        let old = match &self.contents {
            Some(whole) => Segment::Bytes(whole.slice(old.start as usize..old.end as usize)),
            None => Segment::Of(old),
        };
        [old, Segment::Zeros(zeros)]
    }
}
