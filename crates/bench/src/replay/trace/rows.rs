//! Reads CSV rows, tolerating the variations that spreadsheets, scripts and people produce.

use std::io::{self, BufRead, BufReader, Chain, Read, Take};

use csv::{ByteRecord, ReaderBuilder};
use infinicache_host::text::TextReader;

use super::error::{LineError, MAX_ROW_BYTES, TraceError};

/// The required columns, in the order of [`Columns::positions`].
const NAMES: [&[u8]; 4] = [b"timestamp_ms", b"op", b"key", b"bytes"];

const SEPARATORS: [u8; 4] = *b",;\t|";

/// The header must be within this many lines. Earlier ones are titles, comments or Excel's `sep=;`.
const MAX_HEADER_LINE: u64 = 100;

/// The fields of a request, without quotes and padding.
#[derive(Clone, Copy, Debug)]
pub(super) struct Row<'a> {
    pub(super) timestamp: &'a [u8],
    pub(super) operation: &'a [u8],
    pub(super) key: &'a [u8],
    pub(super) bytes: &'a [u8],
}

/// The text followed by an extra newline. This terminates the last row, so only a row with an
/// unclosed quote reaches the end of the input.
type Terminated<R> = Chain<BufReader<TextReader<R>>, &'static [u8]>;

/// A cursor over the rows after the header.
pub(super) struct Rows<R> {
    /// The `Take` limit is reset for each row, which bounds the memory per row.
    csv: csv::Reader<Take<EndDetector<Terminated<R>>>>,
    columns: Columns,
    header_line: u64,
    record: ByteRecord,
}

struct Columns {
    separator: u8,
    positions: [usize; 4],
    count: usize,
}

/// A reader that remembers whether it has reached the end.
struct EndDetector<R> {
    source: R,
    is_at_end: bool,
}

impl<R: Read> Rows<R> {
    /// Reads up to the end of the header.
    pub(super) fn new(source: R) -> Result<Self, TraceError> {
        let mut text = BufReader::new(TextReader::new(source));
        for header_line in 1..=MAX_HEADER_LINE {
            let mut line = Vec::new();
            let mut limited = text.by_ref().take(MAX_ROW_BYTES);
            limited.read_until(b'\n', &mut line)?;
            if limited.limit() == 0 {
                break;
            }
            if let Some(columns) = SEPARATORS.iter().find_map(|&it| Columns::find(&line, it)) {
                let source = EndDetector {
                    source: text.chain(&b"\n"[..]),
                    is_at_end: false,
                };
                return Ok(Self {
                    csv: dialect(columns.separator).from_reader(source.take(0)),
                    columns,
                    header_line,
                    record: ByteRecord::new(),
                });
            }
        }
        Err(TraceError::Header)
    }

    /// Moves to the next row that is not blank. Returns `false` at the end of the file.
    pub(super) fn advance(&mut self) -> Result<bool, TraceError> {
        loop {
            self.csv.get_mut().set_limit(MAX_ROW_BYTES);
            let read = self.csv.read_byte_record(&mut self.record);
            let has_record = read.map_err(io::Error::from)?;
            let source = self.csv.get_ref();
            let wrong = if source.limit() == 0 {
                LineError::TooLong
            } else if !has_record {
                return Ok(false);
            } else if source.get_ref().is_at_end {
                LineError::Quote
            } else if self.record.iter().all(is_blank) {
                continue;
            } else {
                return Ok(true);
            };
            // No newline has ended this row.
            let line = self.line() + 1;
            return Err(TraceError::Line { line, wrong });
        }
    }

    /// Returns the number of the line where the current row starts.
    pub(super) fn line(&self) -> u64 {
        // Count back from the record's end, because its reported start precedes any blank lines.
        let newlines = self.record.as_slice().iter().filter(|&&it| it == b'\n');
        self.header_line + self.csv.position().line() - 1 - newlines.count() as u64
    }

    /// Returns whether the current row, which is not a valid request, is a comment.
    pub(super) fn is_comment(&self) -> bool {
        let first = self.record.get(0).unwrap_or_default().trim_ascii_start();
        let [timestamp_position, ..] = self.columns.positions;
        match first {
            [b'#'] | [b'#', b' ' | b'\t', ..] => true,
            [b'#', b'0'..=b'9', ..] if timestamp_position == 0 => true,
            // A full row that starts with a key or with a spreadsheet's `#N/A` is an error.
            [b'#', ..] => self.record.len() != self.columns.count,
            _ => false,
        }
    }

    /// Returns the required fields of the current row.
    pub(super) fn row(&self) -> Result<Row<'_>, LineError> {
        let Columns {
            positions, count, ..
        } = self.columns;
        let mut fields: Vec<&[u8]> = self.record.iter().collect();
        let [.., key_position, _] = positions;
        // A key may contain ` #`.
        if key_position != count - 1 {
            remove_comment(&mut fields, count - 1);
        }
        if fields.len() < count || !fields[count..].iter().copied().all(is_blank) {
            return Err(LineError::Fields);
        }
        let [timestamp, operation, key, bytes] = positions.map(|position| fields[position]);
        // White space is part of a key, unless the other fields show that it is padding.
        let is_padded = [timestamp, operation, bytes]
            .iter()
            .any(|it| it.trim_ascii() != *it);
        Ok(Row {
            timestamp: unpad(timestamp),
            operation: unpad(operation),
            key: if is_padded { unpad(key) } else { key },
            bytes: unpad(bytes),
        })
    }
}

impl Columns {
    /// Returns the columns if `line` is a header with this separator.
    fn find(line: &[u8], separator: u8) -> Option<Self> {
        // Building a CSV reader is slow, so rule out other lines first.
        let has_key = line.windows(3).any(|it| it.eq_ignore_ascii_case(b"key"));
        if !has_key || !line.contains(&separator) {
            return None;
        }
        let mut csv = dialect(separator).from_reader(line);
        let record = csv.byte_records().next()?.ok()?;
        let mut fields: Vec<&[u8]> = record.iter().collect();
        for position in 0..fields.len() {
            remove_comment(&mut fields, position);
        }
        let normalize = |byte: &u8| match byte {
            b' ' | b'-' => b'_',
            _ => byte.to_ascii_lowercase(),
        };
        let mut positions = [0; 4];
        for (position, name) in positions.iter_mut().zip(NAMES) {
            let is_named = |at: &usize| {
                unpad(fields[*at])
                    .iter()
                    .map(normalize)
                    .eq(name.iter().copied())
            };
            let mut matches = (0..fields.len()).filter(is_named);
            *position = matches.next().filter(|_| matches.next().is_none())?;
        }
        // A comment that lists the columns is not the header.
        let is_comment = fields[0].trim_ascii().starts_with(b"# ");
        let count = fields.iter().rposition(|it| !is_blank(it))? + 1;
        (!is_comment).then_some(Self {
            separator,
            positions,
            count,
        })
    }
}

impl<R: Read> Read for EndDetector<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.source.read(buffer)?;
        self.is_at_end = length == 0;
        Ok(length)
    }
}

fn dialect(separator: u8) -> ReaderBuilder {
    let mut builder = ReaderBuilder::new();
    builder
        .delimiter(separator)
        .has_headers(false)
        .flexible(true);
    builder
}

/// Removes a comment that starts in the field at `position`, after white space, and what follows.
fn remove_comment(fields: &mut Vec<&[u8]>, position: usize) {
    let Some(field) = fields.get(position).copied() else {
        return;
    };
    let starts_comment = |pair: &[u8]| pair[0].is_ascii_whitespace() && pair[1] == b'#';
    if let Some(end) = field.windows(2).position(starts_comment) {
        fields[position] = field[..end].trim_ascii_end();
        fields.truncate(position + 1);
    }
}

/// Removes white space around a field, and the quotes that a CSV parser keeps after white space.
fn unpad(field: &[u8]) -> &[u8] {
    match field.trim_ascii() {
        [b'"', quoted @ .., b'"'] => quoted,
        trimmed => trimmed,
    }
}

fn is_blank(field: &[u8]) -> bool {
    field.trim_ascii().is_empty()
}
