//! The format of log batches and checkpoints. Integers are little-endian.
//!
//! ```text
//! batch       "ICL1" | writer u64 | time u64 | record ... | XXH3 of the preceding bytes u64
//! record      kind u8 | key length u32 | key | version: epoch u64, counter u64 | by kind:
//! 1 put       blob: term u64, sequence u64, size u64 | expires u64, 0 never | expiry changes u32
//! 2 withdraw  no further fields
//! ```
//!
//! Earlier releases refuse to open a log with any other kind of record. So the put of a value with
//! attributes, or in a hidden database, is written as expired: its `expires` is 1. It follows an
//! *extension*: a withdrawal of version 0 whose key no value can have.
//!
//! ```text
//! extension   0x00 0xff | format u8, 1 | expires u64, 0 never | attributes
//! ```
//!
//! A reader that does not know the extension or its format finds an expired value, and withdraws it
//! like any other. It can therefore neither serve the value without its attributes, nor leave it in
//! the log to reappear after the key has changed.

use bytes::{Buf, BufMut, Bytes};
use infinicache_wire::{Attributes, Version, inventory::Expiry};
use twox_hash::XxHash3_64;

pub use crate::blob::Blob;

const MAGIC: &[u8] = b"ICL1";
const PUT: u8 = 1;
const WITHDRAW: u8 = 2;

/// The start of the key of an extension, including its format.
const EXTENSION: &[u8] = b"\0\xff\x01";

/// The expiry time in the put that follows an extension.
const EXPIRED_MS: u64 = 1;

/// The length in bytes of an empty batch, which a writer uses to open the log.
pub(crate) const OPENING_LEN: u64 = 28;

/// The log's entry for a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexEntry {
    /// The value's version.
    pub version: Version,
    /// The blob that holds the value.
    pub blob: Blob,
    /// The value's expiry.
    pub expiry: Expiry,
    /// The value's attributes. Even an empty list hides the value from earlier releases.
    pub attributes: Option<Attributes>,
}

/// A change to the log's entry for a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogRecord {
    /// Sets the key's value.
    Put(Bytes, IndexEntry),
    /// Removes this version, leaving the key with no value in the store.
    Withdraw(Bytes, Version),
}

impl LogRecord {
    pub(crate) fn key(&self) -> &Bytes {
        let (Self::Put(key, _) | Self::Withdraw(key, _)) = self;
        key
    }
}

/// Returns the number of bytes that `attributes` add to a put.
pub(crate) fn extension_len(attributes: Option<&Attributes>) -> u64 {
    attributes.map_or(0, |it| {
        (21 + EXTENSION.len() + 8 + it.as_bytes().len()) as u64
    })
}

/// Encodes a batch. `writer` distinguishes it from other writers'. `time_ms` is the pool's time.
pub fn encode(writer: u64, time_ms: u64, records: impl IntoIterator<Item = LogRecord>) -> Bytes {
    let mut bytes = MAGIC.to_vec();
    bytes.put_u64_le(writer);
    bytes.put_u64_le(time_ms);
    for record in records {
        match record {
            LogRecord::Put(key, entry) => put_entry(&mut bytes, &key, &entry),
            LogRecord::Withdraw(key, version) => put_head(&mut bytes, WITHDRAW, &key, version),
        }
    }
    bytes.put_u64_le(XxHash3_64::oneshot(&bytes));
    bytes.into()
}

fn put_entry(bytes: &mut Vec<u8>, key: &[u8], entry: &IndexEntry) {
    let (blob, mut at_ms) = (entry.blob, entry.expiry.at_ms);
    if let Some(attributes) = &entry.attributes {
        let extension = [EXTENSION, &at_ms.to_le_bytes(), attributes.as_bytes()].concat();
        put_head(bytes, WITHDRAW, &extension, Version::default());
        at_ms = EXPIRED_MS;
    }
    put_head(bytes, PUT, key, entry.version);
    for number in [blob.term, blob.sequence, blob.size, at_ms] {
        bytes.put_u64_le(number);
    }
    bytes.put_u32_le(entry.expiry.sequence);
}

/// Writes the fields that all records have.
fn put_head(bytes: &mut Vec<u8>, kind: u8, key: &[u8], version: Version) {
    bytes.put_u8(kind);
    bytes.put_u32_le(key.len() as u32);
    bytes.put_slice(key);
    bytes.put_u64_le(version.epoch);
    bytes.put_u64_le(version.counter);
}

/// Calls `apply` for each record of a batch. Returns the batch's time, or `None` if it is invalid.
pub fn decode(mut bytes: Bytes, mut apply: impl FnMut(LogRecord)) -> Option<u64> {
    let checksum = bytes.split_off(bytes.len().checked_sub(8)?).get_u64_le();
    // Skip the checksum when fuzzing, because the fuzzer cannot produce valid ones.
    if !bytes.starts_with(MAGIC) || checksum != XxHash3_64::oneshot(&bytes) && !cfg!(fuzzing) {
        return None;
    }
    bytes.advance(MAGIC.len());
    let [_writer, time_ms] = numbers(&mut bytes)?;
    while !bytes.is_empty() {
        apply(extended_record(&mut bytes)?);
    }
    Some(time_ms)
}

/// Consumes a record, and also the put after it if it is an extension.
fn extended_record(bytes: &mut Bytes) -> Option<LogRecord> {
    let mut extension = match record(bytes)? {
        LogRecord::Withdraw(key, _) if key.starts_with(EXTENSION) => key.slice(EXTENSION.len()..),
        plain => return Some(plain),
    };
    let LogRecord::Put(key, mut entry) = record(bytes)? else {
        return None;
    };
    entry.expiry.at_ms = extension.try_get_u64_le().ok()?;
    entry.attributes = Some(Attributes::decode(&extension).ok()?);
    Some(LogRecord::Put(key, entry))
}

fn record(bytes: &mut Bytes) -> Option<LogRecord> {
    let (kind, length) = (
        bytes.try_get_u8().ok()?,
        bytes.try_get_u32_le().ok()? as usize,
    );
    let key = (length <= bytes.len()).then(|| bytes.split_to(length))?;
    let [epoch, counter] = numbers(bytes)?;
    let version = Version { epoch, counter };
    match kind {
        WITHDRAW => Some(LogRecord::Withdraw(key, version)),
        PUT => {
            let [term, sequence, size, at_ms] = numbers(bytes)?;
            let blob = (size <= infinicache_erasure::MAX_SIZE).then_some(Blob {
                term,
                sequence,
                size,
            })?;
            let expiry = Expiry {
                at_ms,
                sequence: bytes.try_get_u32_le().ok()?,
            };
            Some(LogRecord::Put(
                key,
                IndexEntry {
                    version,
                    blob,
                    expiry,
                    attributes: None,
                },
            ))
        }
        _ => None,
    }
}

fn numbers<const N: usize>(bytes: &mut Bytes) -> Option<[u64; N]> {
    (bytes.len() >= 8 * N).then(|| [(); N].map(|()| bytes.get_u64_le()))
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample};

    use super::*;

    fn records() -> impl Strategy<Value = Vec<LogRecord>> {
        let record = |(key, numbers, put): (Vec<u8>, [u64; 5], Option<(u32, u32)>)| {
            let [epoch, counter, term, sequence, at_ms] = numbers;
            let version = Version { epoch, counter };
            let Some((size, changes)) = put else {
                return LogRecord::Withdraw(key.into(), version);
            };
            let blob = Blob {
                term,
                sequence,
                size: size.into(),
            };
            LogRecord::Put(
                key.into(),
                IndexEntry {
                    version,
                    blob,
                    expiry: Expiry {
                        at_ms,
                        sequence: changes,
                    },
                    attributes: match changes % 3 {
                        0 => None,
                        1 => Some(Attributes::default()),
                        _ => Attributes::new([("etag", size.to_string())]).ok(),
                    },
                },
            )
        };
        vec(
            any::<(Vec<u8>, [u64; 5], Option<(u32, u32)>)>().prop_map(record),
            0..5,
        )
    }

    proptest! {
        #[test]
        fn batch_round_trips(records in records(), time: u64) {
            let (bytes, mut read) = (encode(7, time, records.clone()), Vec::new());
            prop_assert_eq!(bytes.len() as u64 == OPENING_LEN, records.is_empty());
            prop_assert_eq!(decode(bytes, |it| read.push(it)), Some(time));
            prop_assert_eq!(read, records);
        }

        #[test]
        fn reader_without_extensions_finds_an_expired_value(records in records()) {
            for written in records {
                let LogRecord::Put(key, mut entry) = written.clone() else { continue };
                let Some(attributes) = entry.attributes.take() else { continue };
                let batch = encode(7, 1, [written]);
                let mut bytes = batch.slice(OPENING_LEN as usize - 8..batch.len() - 8);
                let is_harmless = matches!(
                    record(&mut bytes),
                    Some(LogRecord::Withdraw(it, version)) if it[..2] == [0, 0xff] && version == Version::default()
                );
                prop_assert!(is_harmless);
                let extension = (batch.len() - bytes.len()) as u64 - OPENING_LEN;
                prop_assert_eq!(extension, extension_len(Some(&attributes)));
                entry.expiry.at_ms = EXPIRED_MS;
                prop_assert_eq!(record(&mut bytes), Some(LogRecord::Put(key, entry)));
            }
        }

        #[test]
        fn corrupt_or_truncated_batch_yields_no_records(records in records(), at: sample::Index) {
            let mut bytes = encode(7, 1, records).to_vec();
            let at = at.index(bytes.len());
            bytes[at] ^= 1;
            for bytes in [bytes[..at].to_vec(), bytes] {
                prop_assert_eq!(decode(bytes.into(), |it| panic!("{it:?}")), None);
            }
        }
    }
}
