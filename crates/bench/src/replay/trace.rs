//! Traces: one request a line, in order of time.
//!
//! ```text
//! timestamp_ms,op,key,bytes
//! 0,GET,793c8a2b,72626
//! 975,PUT,d5fe32c1,676
//! ```
//!
//! GET, SET or PUT, and DEL or DELETE are replayed; other operations (HEAD, COPY) are counted and
//! left out. A trace is read as a whole before the first request, so that an invalid line is reported
//! immediately. `rows` handles the CSV dialects.

mod error;
mod rows;

use std::{
    collections::{BTreeMap, HashMap},
    io::Read,
    time::Duration,
};

use infinicache_daemon::ByteSize;

pub use self::error::{TraceError, Wrong};
use self::{
    error::MAX_KEY_BYTES,
    rows::{Row, Rows},
};
use crate::request::Operation;

/// Operations that are left out and told from each other.
const OTHERS: usize = 16;

/// How much of a trace is read.
#[derive(Clone, Copy, Debug)]
pub struct TraceLimits {
    /// Requests; those after them are left out.
    pub requests: usize,
    /// Bytes of a value; larger ones are replayed as values of this size.
    pub largest: u64,
}

/// A request of a trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// When, after the first one.
    pub at: Duration,
    /// What.
    pub operation: Operation,
    /// The number of its key, in the order in which keys appear.
    pub key: u32,
    /// How large its value is.
    pub bytes: u64,
}

/// A trace.
#[derive(Clone, Debug, Default)]
pub struct Trace {
    /// What is replayed, in order of time.
    pub entries: Vec<Entry>,
    /// How many keys there are.
    pub keys: u32,
    /// What is left out, by operation.
    pub others: BTreeMap<String, u64>,
    /// Requests whose values are larger than is replayed.
    pub cut: u64,
}

impl Trace {
    /// Reads a trace.
    ///
    /// # Errors
    ///
    /// The first line that is wrong, and why; or if there is nothing to replay.
    pub fn read(from: impl Read, limits: TraceLimits) -> Result<Self, TraceError> {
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

    /// The time from the first request to the last.
    pub fn span(&self) -> Duration {
        self.entries.last().map_or(Duration::ZERO, |entry| entry.at)
    }

    /// The largest value.
    pub fn largest(&self) -> u64 {
        self.entries
            .iter()
            .map(|entry| entry.bytes)
            .max()
            .unwrap_or(0)
    }
}

/// A trace, as far as it was read.
#[derive(Debug)]
struct TraceReader {
    trace: Trace,
    limits: TraceLimits,
    names: HashMap<Box<[u8]>, u32>,
    first: Option<u64>,
    last: u64,
}

impl TraceReader {
    fn add(&mut self, row: Row<'_>) -> Result<(), Wrong> {
        let Row { operation, key, .. } = row;
        let timestamp = whole_number(row.timestamp).ok_or(Wrong::Timestamp)?;
        let bytes = size(row.bytes).ok_or(Wrong::Bytes)?;
        if timestamp < self.last {
            return Err(Wrong::Backwards);
        }
        if key.is_empty() || key.len() > MAX_KEY_BYTES {
            return Err(Wrong::Key);
        }
        let is_word = operation.iter().all(u8::is_ascii_alphabetic);
        if !is_word || !(1..=16).contains(&operation.len()) {
            return Err(Wrong::Operation);
        }
        self.last = timestamp;
        let at = timestamp - *self.first.get_or_insert(timestamp);
        let operation = match operation.to_ascii_uppercase().as_slice() {
            b"GET" => Operation::Get,
            b"SET" | b"PUT" => Operation::Set,
            b"DEL" | b"DELETE" => Operation::Delete,
            other => {
                self.leave_out(&String::from_utf8_lossy(other));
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

    fn leave_out(&mut self, operation: &str) {
        let others = &mut self.trace.others;
        let name = if others.contains_key(operation) || others.len() < OTHERS {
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
    /// Floating point numbers below this are exact.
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
