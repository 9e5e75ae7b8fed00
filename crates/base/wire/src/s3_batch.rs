//! The extension of S3 with which one request writes, reads or describes many small objects.
//!
//! The request is `POST /bucket?ic-batch=KIND&ic-digest=DIGEST`. Its body has a [`Record`] for each
//! object, and that of the response has one for each result, in the same order:
//!
//! ```text
//! record = length of fields (u32, big-endian), length of body (u32), fields, body
//! fields = subject *(NUL name NUL value)
//! ```
//!
//! The subject is a key in a request, and a status in a response. The headers and the body are those of
//! PutObject, GetObject or HeadObject. The entries run concurrently, and each has its own result.
//!
//! The status 501 means that an entry, or the whole batch, has had no effect and must be sent as ordinary
//! requests. It is the reply for a large object, and that of a gateway which is busy or has no batches.

use std::{io, mem};

use bytes::Bytes;
use sha2::{Digest, Sha256};

/// The query parameter that makes a request a batch. Its value is [`PUT`], [`GET`] or [`HEAD`].
pub const PARAMETER: &str = "ic-batch";

/// The kind of a batch of PutObject.
pub const PUT: &str = "put";

/// The kind of a batch of GetObject.
pub const GET: &str = "get";

/// The kind of a batch of HeadObject.
pub const HEAD: &str = "head";

/// The query parameter with the [`digest`] of the records. Through it, a signature covers their keys and headers.
pub const DIGEST_PARAMETER: &str = "ic-digest";

/// The maximum number of records. Each then bears under 2% of the cost of a request.
pub const MAX_RECORDS: usize = 64;

/// The maximum size of a request's body, and of the objects in a response.
pub const MAX_BYTES: u64 = 8 << 20;

/// The maximum size of one record's body. Larger objects go directly to the nodes.
pub const MAX_BODY_BYTES: usize = 512 << 10;

/// The maximum size of one record's fields. A key has up to 1 KiB, and its stored headers 3 KiB.
const MAX_FIELD_BYTES: usize = 8 << 10;

/// The maximum number of one record's headers, which bounds the memory of their parsed form.
const MAX_HEADERS: usize = 64;

const LENGTHS_BYTES: usize = 8;

/// One request or response of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The lengths and the fields.
    head: Bytes,
    body: Bytes,
}

impl Record {
    /// Returns a record, unless it would exceed a limit or a field has a NUL.
    pub fn new<'a>(
        subject: &str,
        headers: impl IntoIterator<Item = (&'a str, &'a [u8])>,
        body: Bytes,
    ) -> Option<Self> {
        let mut head = Vec::with_capacity(256);
        head.extend([0; LENGTHS_BYTES]);
        head.extend(subject.as_bytes());
        let mut separators = 0;
        for (name, value) in headers {
            for field in [name.as_bytes(), value] {
                head.push(0);
                head.extend(field);
                separators += 1;
            }
        }
        let fields = &head[LENGTHS_BYTES..];
        let length = fields.len();
        if length > MAX_FIELD_BYTES
            || body.len() > MAX_BODY_BYTES
            || count_separators(fields) != Some(separators)
        {
            return None;
        }
        head[..4].copy_from_slice(&(length as u32).to_be_bytes());
        head[4..LENGTHS_BYTES].copy_from_slice(&(body.len() as u32).to_be_bytes());
        let head = head.into();
        Some(Self { head, body })
    }

    /// Returns the key or the status.
    pub fn subject(&self) -> &[u8] {
        self.fields().next().unwrap_or_default()
    }

    /// Returns the names and values of the headers, which need not be valid in HTTP.
    pub fn headers(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut fields = self.fields().skip(1);
        std::iter::from_fn(move || fields.next().zip(fields.next()))
    }

    /// Returns the body.
    pub fn body(&self) -> &Bytes {
        &self.body
    }

    /// Returns the encoded record, without copying its body.
    pub fn into_pieces(self) -> impl Iterator<Item = Bytes> {
        let pieces = [self.head, self.body].into_iter();
        pieces.filter(|piece| !piece.is_empty())
    }

    fn fields(&self) -> impl Iterator<Item = &[u8]> {
        self.head[LENGTHS_BYTES..].split(|byte| *byte == 0)
    }
}

/// Returns the number of NULs in `fields`, if that is valid.
fn count_separators(fields: &[u8]) -> Option<usize> {
    let count = fields.iter().filter(|byte| **byte == 0).count();
    (count % 2 == 0 && count <= 2 * MAX_HEADERS).then_some(count)
}

/// Returns the SHA-256 of `records` without their bodies, in hexadecimal.
pub fn digest(records: &[Record]) -> String {
    let mut hasher = Sha256::new();
    for record in records {
        hasher.update(&record.head);
    }
    let hash = hasher.finalize();
    hash.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Decodes the body of a batch. Each record gets its own memory, so that it keeps no other alive.
#[derive(Debug, Default)]
pub struct Decoder {
    records: Vec<Record>,
    head: Vec<u8>,
    body: Vec<u8>,
}

impl Decoder {
    /// Adds the next bytes.
    ///
    /// # Errors
    ///
    /// Fails if a record is invalid, or there are too many.
    pub fn push(&mut self, mut input: &[u8]) -> io::Result<()> {
        while !input.is_empty() {
            if self.records.len() == MAX_RECORDS {
                return Err(invalid(format!("it has more than {MAX_RECORDS} records")));
            }
            if !fill(&mut self.head, LENGTHS_BYTES, &mut input) {
                break;
            }
            let [fields, body] = [0, 4].map(|at| {
                let length = self.head[at..at + 4].try_into().expect("four bytes");
                u32::from_be_bytes(length) as usize
            });
            if fields > MAX_FIELD_BYTES || body > MAX_BODY_BYTES {
                return Err(invalid(format!(
                    "a record has more than {MAX_FIELD_BYTES} bytes of fields or {MAX_BODY_BYTES} of body"
                )));
            }
            if !fill(&mut self.head, LENGTHS_BYTES + fields, &mut input)
                || !fill(&mut self.body, body, &mut input)
            {
                break;
            }
            if count_separators(&self.head[LENGTHS_BYTES..]).is_none() {
                return Err(invalid(format!(
                    "a record has a header without a value, or more than {MAX_HEADERS} headers"
                )));
            }
            self.records.push(Record {
                head: mem::take(&mut self.head).into(),
                body: mem::take(&mut self.body).into(),
            });
        }
        Ok(())
    }

    /// Returns the records.
    ///
    /// # Errors
    ///
    /// Fails if the last one is incomplete.
    pub fn finish(self) -> io::Result<Vec<Record>> {
        if self.head.is_empty() {
            Ok(self.records)
        } else {
            Err(invalid("its last record is incomplete".into()))
        }
    }
}

/// Moves bytes from `input` to `buffer` until that has `length`. Returns whether it has.
fn fill(buffer: &mut Vec<u8>, length: usize, input: &mut &[u8]) -> bool {
    let missing = length.saturating_sub(buffer.len());
    let (taken, rest) = input.split_at(missing.min(input.len()));
    buffer.reserve_exact(missing);
    buffer.extend_from_slice(taken);
    *input = rest;
    taken.len() == missing
}

fn invalid(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

    use super::*;

    fn decode(bytes: &[u8], step: usize) -> io::Result<Vec<Record>> {
        let mut decoder = Decoder::default();
        for piece in bytes.chunks(step) {
            decoder.push(piece)?;
        }
        decoder.finish()
    }

    #[test]
    fn invalid_records_are_neither_encoded_nor_decoded() {
        let empty = [0; LENGTHS_BYTES];
        assert!(decode(&empty.repeat(MAX_RECORDS), 5).is_ok());
        for bytes in [
            &empty.repeat(MAX_RECORDS + 1)[..],
            b"\0\0\0\x03\0\0\0\0k\0a",
            b"\0\0\0\0\xff\xff\xff\xff",
            b"\xff\xff\xff\xff\0\0\0\0",
        ] {
            assert!(Decoder::default().push(bytes).is_err(), "{bytes:?}");
        }
        assert_eq!(Record::new("k\0name\0value", [], Bytes::new()), None);
        let long = vec![0; MAX_BODY_BYTES + 1];
        assert_eq!(Record::new("k", [], long.into()), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn records_survive_any_fragmentation(
            sent in vec(("[a\né]{0,3}", vec(("[a:]{0,2}", "[b\n]{0,2}"), 0..3), vec(0..3u8, 0..9)), 1..5),
            step in 1..40usize,
        ) {
            let mut bytes = Vec::new();
            for (subject, headers, body) in &sent {
                let headers = headers.iter().map(|(name, value)| (&name[..], value.as_bytes()));
                bytes.extend(Record::new(subject, headers, body.clone().into()).unwrap().into_pieces().flatten());
            }
            prop_assert!(decode(&bytes[..bytes.len() - 1], step).is_err());
            let received = decode(&bytes, step).unwrap();
            prop_assert_eq!(received.len(), sent.len());
            for (record, (subject, headers, body)) in received.iter().zip(&sent) {
                let headers = headers.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes()));
                prop_assert!(record.subject() == subject.as_bytes() && record.headers().eq(headers));
                prop_assert_eq!(record.body(), body);
            }
        }
    }
}
