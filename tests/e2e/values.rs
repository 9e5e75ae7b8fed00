//! Test values in which every byte depends on the write that produced it.
//!
//! ```text
//! 0        4        8       16
//! | writer | number | size  | words derived from the header and their offset ...
//! ```
//!
//! So a fragment of another value is detected at any offset, even if both values have the same
//! writer. So is a fragment of the same value at the wrong offset.

use crate::random::mix;

const WORD: usize = 8;

/// The size of the header. A smaller value cannot be identified from its bytes.
pub(crate) const HEAD: u64 = 16;

/// Returns the first position at which two slices of equal length differ.
fn first_difference(one: &[u8], other: &[u8]) -> Option<usize> {
    // Tests are built without optimization, where only `==` is fast.
    if one == other {
        return None;
    }
    one.iter().zip(other).position(|(one, other)| one != other)
}

/// The identity of a test value, which determines all its bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Value {
    pub(crate) writer: u32,
    pub(crate) number: u32,
    pub(crate) size: u64,
}

impl Value {
    /// Returns the first value of `writer`.
    pub(crate) fn new(writer: u32, size: u64) -> Self {
        Self {
            writer,
            number: 0,
            size,
        }
    }

    /// Returns the same writer's next value.
    pub(crate) fn next(self, size: u64) -> Self {
        Self {
            number: self.number + 1,
            size,
            ..self
        }
    }

    /// Returns all bytes of the value.
    pub(crate) fn bytes(&self) -> Vec<u8> {
        self.part(0, self.size)
    }

    /// Returns the bytes in `start..end`, clamped to the value's size.
    pub(crate) fn part(&self, start: u64, end: u64) -> Vec<u8> {
        let end = end.min(self.size);
        let start = start.min(end);
        let who = u64::from(self.number) << 32 | u64::from(self.writer);
        let seed = mix(who ^ mix(self.size));
        let mut place = start / WORD as u64;
        let mut words = vec![[0; WORD]; (end.div_ceil(WORD as u64) - place) as usize];
        // Without optimization, an iterator and `extend_from_slice` make this five times slower, and
        // it then takes more CPU time than the cache under test.
        let mut unfilled = &mut words[..];
        while let [next, rest @ ..] = unfilled {
            let word = match place {
                0 => who,
                1 => self.size,
                _ => mix(seed.wrapping_add(place)),
            };
            *next = word.to_le_bytes();
            unfilled = rest;
            place += 1;
        }
        let mut bytes = words.into_flattened();
        bytes.drain(..(start as usize % WORD).min(bytes.len()));
        bytes.truncate((end - start) as usize);
        bytes
    }

    /// Asserts that `bytes` match the value from offset `start`.
    ///
    /// # Panics
    ///
    /// With the offset of the first byte that differs.
    pub(crate) fn assert_part(&self, start: u64, bytes: &[u8]) {
        let expected = self.part(start, start + bytes.len() as u64);
        assert_eq!(
            expected.len(),
            bytes.len(),
            "bytes extend past the end of {self:?}"
        );
        if let Some(at) = first_difference(bytes, &expected) {
            panic!("byte {} does not match {self:?}", start + at as u64);
        }
    }

    /// Asserts that `bytes` are the complete value.
    pub(crate) fn assert_is(&self, bytes: &[u8]) {
        assert_eq!(bytes.len() as u64, self.size, "length of {self:?}");
        self.assert_part(0, bytes);
    }

    /// Returns the value that `bytes` are, or a description of the mismatch.
    pub(crate) fn identify(bytes: &[u8]) -> Result<Self, String> {
        let Some((head, _)) = bytes.split_first_chunk::<{ HEAD as usize }>() else {
            return Err(format!("{} bytes, too short to identify", bytes.len()));
        };
        let value = Self::of_head(head);
        if value.size != bytes.len() as u64 {
            return Err(format!("{} bytes of {value:?}", bytes.len()));
        }
        let expected = value.bytes();
        match first_difference(bytes, &expected) {
            None => Ok(value),
            Some(at) => Err(format!("byte {at} does not match {value:?}")),
        }
    }

    fn of_head(head: &[u8; HEAD as usize]) -> Self {
        let (who, size) = head.split_at(WORD);
        let (writer, number) = who.split_at(WORD / 2);
        Self {
            writer: u32::from_le_bytes(writer.try_into().expect("four bytes")),
            number: u32::from_le_bytes(number.try_into().expect("four bytes")),
            size: u64::from_le_bytes(size.try_into().expect("eight bytes")),
        }
    }

    /// Returns the value that `bytes` are.
    ///
    /// # Panics
    ///
    /// If they are not exactly one complete value.
    pub(crate) fn of(bytes: &[u8]) -> Self {
        let mut check = Check::default();
        check.feed(bytes);
        check.finish()
    }
}

/// Identifies and verifies a value that arrives in pieces.
#[derive(Debug, Default)]
pub(crate) struct Check {
    head: Vec<u8>,
    value: Option<Value>,
    at: u64,
}

impl Check {
    /// Verifies the next piece.
    ///
    /// # Panics
    ///
    /// If it does not match the value that the header identifies.
    pub(crate) fn feed(&mut self, mut piece: &[u8]) {
        if self.value.is_none() {
            let more = (HEAD as usize - self.head.len()).min(piece.len());
            self.head.extend_from_slice(&piece[..more]);
            piece = &piece[more..];
            if self.head.len() < HEAD as usize {
                return;
            }
            let head = self.head[..].try_into().expect("the length was checked");
            self.value = Some(Value::of_head(head));
            self.at = HEAD;
        }
        let value = self.value.expect("the header is complete");
        value.assert_part(self.at, piece);
        self.at += piece.len() as u64;
    }

    /// Returns the value that was received.
    ///
    /// # Panics
    ///
    /// If it is incomplete.
    pub(crate) fn finish(self) -> Value {
        let value = self.value.expect("too short to identify");
        assert_eq!(self.at, value.size, "length of {value:?}");
        value
    }
}

#[test]
fn any_changed_byte_is_detected() {
    let value = Value::new(7, 1000).next(1001);
    let bytes = value.bytes();
    assert_eq!(Value::of(&bytes), value);
    assert_eq!(value.part(13, 500), bytes[13..500]);
    let mut check = Check::default();
    bytes.chunks(7).for_each(|piece| check.feed(piece));
    assert_eq!(check.finish(), value);
    assert_eq!(Value::identify(&bytes), Ok(value));
    for at in 0..bytes.len() {
        let mut wrong = bytes.clone();
        wrong[at] ^= 1;
        assert!(
            std::panic::catch_unwind(|| Value::of(&wrong)).is_err(),
            "{at}"
        );
        assert!(Value::identify(&wrong).is_err(), "{at}");
    }
    assert!(std::panic::catch_unwind(|| Value::of(&bytes[..1000])).is_err());
}
