//! The format of log batches and checkpoints. Integers are little-endian.
//!
//! ```text
//! batch       "ICL1" | writer u64 | time u64 | record ... | XXH3 of the preceding bytes u64
//! record      kind u8 | key length u32 | key | version: epoch u64, counter u64 | by kind:
//! 1 put       blob: term u64, sequence u64, size u64 | expires u64, 0 never | expiry changes u32
//! 2 withdraw  no further fields
//! ```

use bytes::{Buf, BufMut, Bytes};
use infinicache_wire::{Version, inventory::Expiry};
use twox_hash::XxHash3_64;

pub use crate::blob::Blob;

const MAGIC: &[u8] = b"ICL1";
const PUT: u8 = 1;
const WITHDRAW: u8 = 2;

/// The length in bytes of an empty batch, which a writer uses to open the log.
pub(crate) const OPENING_LEN: u64 = 28;

/// The log's entry for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexEntry {
    /// The value's version.
    pub version: Version,
    /// The blob that holds the value.
    pub blob: Blob,
    /// The value's expiry.
    pub expiry: Expiry,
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

/// Encodes a batch. `writer` distinguishes it from other writers'. `time_ms` is the pool's time.
pub fn encode(writer: u64, time_ms: u64, records: impl IntoIterator<Item = LogRecord>) -> Bytes {
    let mut bytes = MAGIC.to_vec();
    bytes.put_u64_le(writer);
    bytes.put_u64_le(time_ms);
    for record in records {
        let (kind, key, version) = match &record {
            LogRecord::Put(key, entry) => (PUT, key, entry.version),
            LogRecord::Withdraw(key, version) => (WITHDRAW, key, *version),
        };
        bytes.put_u8(kind);
        bytes.put_u32_le(key.len() as u32);
        bytes.put_slice(key);
        bytes.put_u64_le(version.epoch);
        bytes.put_u64_le(version.counter);
        if let LogRecord::Put(_, IndexEntry { blob, expiry, .. }) = record {
            for number in [blob.term, blob.sequence, blob.size, expiry.at_ms] {
                bytes.put_u64_le(number);
            }
            bytes.put_u32_le(expiry.sequence);
        }
    }
    bytes.put_u64_le(XxHash3_64::oneshot(&bytes));
    bytes.into()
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
        apply(record(&mut bytes)?);
    }
    Some(time_ms)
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
