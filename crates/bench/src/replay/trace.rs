//! Reads request traces: CSV files with one request per line, sorted by time.
//!
//! ```text
//! timestamp_ms,op,key,bytes
//! 0,GET,793c8a2b,72626
//! 975,PUT,d5fe32c1,676
//! ```
//!
//! GET, SET or PUT, and DEL or DELETE are replayed. Other operations (HEAD, COPY) are counted and
//! skipped. The whole trace is read before the first request is sent, so that an invalid line is
//! reported immediately. `rows` handles the CSV dialects.

mod error;
mod rows;

use std::{
    collections::{BTreeMap, HashMap},
    io::Read,
    time::Duration,
};

use infinicache_daemon::ByteSize;

pub use self::error::{LineError, TraceError};
use self::{
    error::MAX_KEY_BYTES,
    rows::{Row, Rows},
};
use crate::request::Operation;

/// Maximum number of skipped operations that are counted separately.
const MAX_SKIPPED_OPERATIONS: usize = 16;

/// Limits on how much of a trace is read.
#[derive(Clone, Copy, Debug)]
pub struct TraceLimits {
    /// Maximum number of requests. The rest of the trace is ignored.
    pub requests: usize,
    /// Maximum value size in bytes. Larger values are replayed at this size.
    pub largest: u64,
}

/// One request in a trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Time since the first request.
    pub at: Duration,
    /// The operation to perform.
    pub operation: Operation,
    /// The key's number. Keys are numbered in order of first appearance.
    pub key: u32,
    /// Value size in bytes.
    pub bytes: u64,
}

/// A parsed trace.
#[derive(Clone, Debug, Default)]
pub struct Trace {
    /// The requests to replay, in time order.
    pub entries: Vec<Entry>,
    /// Number of distinct keys.
    pub keys: u32,
    /// Number of skipped requests, by operation.
    pub others: BTreeMap<String, u64>,
    /// Number of requests whose value size was capped.
    pub cut: u64,
}

impl Trace {
    /// Reads a trace.
    ///
    /// # Errors
    ///
    /// Returns an error for the first invalid line, or if there is nothing to replay.
    pub fn read(mut from: impl Read, limits: TraceLimits) -> Result<Self, TraceError> {
        Self::read_dyn(&mut from, limits)
    }

    /// Not generic, so that the parser is compiled and optimized with this crate.
    fn read_dyn(from: &mut dyn Read, limits: TraceLimits) -> Result<Self, TraceError> {
        let mut rows = Rows::new(from)?;
        let mut reader = TraceReader {
            trace: Self::default(),
            limits,
            names: HashMap::new(),
            first: None,
            last: 0,
        };
        while reader.trace.entries.len() < limits.requests && rows.advance()? {
            // A key or another column may start with `#`, so a valid row is never a comment.
            if let Err(wrong) = rows.row().and_then(|row| reader.add(row))
                && !rows.is_comment()
            {
                let line = rows.line();
                return Err(TraceError::Line { line, wrong });
            }
        }
        if reader.trace.entries.is_empty() {
            return Err(TraceError::Empty);
        }
        Ok(reader.trace)
    }

    /// Returns the time from the first request to the last.
    pub fn span(&self) -> Duration {
        self.entries.last().map_or(Duration::ZERO, |entry| entry.at)
    }

    /// Returns the size of the largest value.
    pub fn largest(&self) -> u64 {
        self.entries
            .iter()
            .map(|entry| entry.bytes)
            .max()
            .unwrap_or(0)
    }
}

/// The state of a partially read trace.
#[derive(Debug)]
struct TraceReader {
    trace: Trace,
    limits: TraceLimits,
    names: HashMap<Box<[u8]>, u32>,
    first: Option<u64>,
    last: u64,
}

impl TraceReader {
    fn add(&mut self, row: Row<'_>) -> Result<(), LineError> {
        let Row { operation, key, .. } = row;
        let timestamp = whole_number(row.timestamp).ok_or(LineError::Timestamp)?;
        let bytes = size(row.bytes).ok_or(LineError::Bytes)?;
        if timestamp < self.last {
            return Err(LineError::Backwards);
        }
        if key.is_empty() || key.len() > MAX_KEY_BYTES {
            return Err(LineError::Key);
        }
        let is_word = operation.iter().all(u8::is_ascii_alphabetic);
        if !is_word || !(1..=16).contains(&operation.len()) {
            return Err(LineError::Operation);
        }
        self.last = timestamp;
        let at = timestamp - *self.first.get_or_insert(timestamp);
        let operation = match operation.to_ascii_uppercase().as_slice() {
            b"GET" => Operation::Get,
            b"SET" | b"PUT" => Operation::Set,
            b"DEL" | b"DELETE" => Operation::Delete,
            other => {
                self.count_skipped(&String::from_utf8_lossy(other));
                return Ok(());
            }
        };
        let most = self.limits.largest;
        self.trace.cut += u64::from(bytes > most && operation != Operation::Delete);
        let key = self.number_of(key);
        self.trace.entries.push(Entry {
            at: Duration::from_millis(at),
            operation,
            key,
            bytes: bytes.min(most),
        });
        Ok(())
    }

    fn count_skipped(&mut self, operation: &str) {
        let others = &mut self.trace.others;
        let name = if others.contains_key(operation) || others.len() < MAX_SKIPPED_OPERATIONS {
            operation
        } else {
            "others"
        };
        *others.entry(name.into()).or_default() += 1;
    }

    fn number_of(&mut self, key: &[u8]) -> u32 {
        if let Some(number) = self.names.get(key) {
            return *number;
        }
        let number = self.trace.keys;
        self.names.insert(key.into(), number);
        self.trace.keys += 1;
        number
    }
}

/// Parses a whole number without a sign, also as pandas and R write one: `10.0`, `1e+05`.
fn whole_number(field: &[u8]) -> Option<u64> {
    /// Integers below this are exact as floating-point numbers.
    const EXACT: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;
    let text = str::from_utf8(field).ok()?;
    // `1.000` may mean a thousand.
    if !field.first()?.is_ascii_digit() || text.ends_with(".000") {
        return None;
    }
    text.parse().ok().or_else(|| {
        let number: f64 = text.parse().ok()?;
        (number.fract() == 0.0 && number < EXACT).then_some(number as u64)
    })
}

fn size(field: &[u8]) -> Option<u64> {
    let with_unit = || Some(str::from_utf8(field).ok()?.parse::<ByteSize>().ok()?.0);
    whole_number(field).or_else(with_unit)
}

#[cfg(test)]
mod tests;
