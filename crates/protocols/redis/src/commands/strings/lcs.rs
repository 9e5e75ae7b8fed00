//! ```text
//! LCS key1 key2 [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]
//! ```
//!
//! Returns the longest common subsequence of two values, its length, or the positions of its
//! matches. As in Redis, the product of the two lengths is limited to 2^27. The backtracking table
//! takes one bit per pair of bytes.

use bytes::Bytes;
use infinicache_cache::{Keyspace, ObjectRef};
use infinicache_host::task;
use redis_protocol::resp2::types::BytesFrame;
use tokio::sync::Semaphore;

use crate::{
    arguments::{integer, key, word},
    error_reply::ErrorReply,
    session::reply::Reply,
    value::read,
};

/// The maximum number of byte pairs to compare, as in Redis.
const MAX_PAIRS: u64 = 1 << 27;

/// Limits concurrent computations. Each occupies a core and up to 16 MiB.
static PERMITS: Semaphore = Semaphore::const_new(2);

#[derive(Clone, Copy, Debug, Default)]
struct LcsOptions {
    length: bool,
    matches: bool,
    with_lengths: bool,
    shortest: usize,
}

pub(crate) async fn run(keyspace: &Keyspace, args: &[Bytes]) -> Result<Reply, ErrorReply> {
    let keys = [key(&args[1])?.clone(), key(&args[2])?.clone()];
    let options = parse(&args[3..])?;
    let found = keyspace.find_all(&keys).await?;
    let size = |value: &Option<ObjectRef>| value.as_ref().map_or(0, ObjectRef::size);
    let pairs = found.iter().map(|value| size(value).saturating_add(1));
    if pairs.reduce(u64::saturating_mul) > Some(MAX_PAIRS) {
        return Err(ErrorReply::text(
            "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len",
        ));
    }
    let mut values = Vec::new();
    for value in found {
        values.push(match value {
            Some(value) => read::all(keyspace, value).await?.unwrap_or_default(),
            None => Bytes::new(),
        });
    }
    let _permit = PERMITS.acquire().await;
    let work = move || Common::of(&values[0], &values[1]).answer(options);
    let answer = task::spawn_blocking(work).await;
    answer.map_err(|_| ErrorReply::text("ERR LCS computation was aborted"))
}

fn parse(mut args: &[Bytes]) -> Result<LcsOptions, ErrorReply> {
    let mut options = LcsOptions::default();
    while let [option, rest @ ..] = args {
        args = rest;
        match (word(option).as_str(), rest) {
            ("LEN", _) => options.length = true,
            ("IDX", _) => options.matches = true,
            ("WITHMATCHLEN", _) => options.with_lengths = true,
            ("MINMATCHLEN", [least, rest @ ..]) => {
                options.shortest = usize::try_from(integer(least)?).unwrap_or(0);
                args = rest;
            }
            _ => return Err(ErrorReply::SYNTAX),
        }
    }
    if options.length && options.matches {
        return Err(ErrorReply::text(
            "ERR If you want both the length and indexes, please just use IDX.",
        ));
    }
    Ok(options)
}

/// The longest common subsequence of two strings.
#[derive(Debug, Default, PartialEq)]
struct Common {
    text: Vec<u8>,
    /// The contiguous matches, last first: the offset in each string, and the length.
    parts: Vec<(usize, usize, usize)>,
}

impl Common {
    fn of(one: &[u8], other: &[u8]) -> Self {
        let mut common = Self::default();
        let is_longer_above = longer_above(one, other);
        let (mut i, mut j) = (one.len(), other.len());
        let mut part: Option<(usize, usize, usize)> = None;
        while i > 0 && j > 0 {
            if one[i - 1] != other[j - 1] {
                common.parts.extend(part.take());
                if is_longer_above.get((i - 1) * other.len() + j - 1) {
                    i -= 1;
                } else {
                    j -= 1;
                }
                continue;
            }
            (i, j) = (i - 1, j - 1);
            common.text.push(one[i]);
            let length = part.map_or(1, |(.., length)| length + 1);
            part = Some((i, j, length));
        }
        common.parts.extend(part);
        common.text.reverse();
        common
    }
}

impl Common {
    fn answer(self, options: LcsOptions) -> Reply {
        let length = BytesFrame::Integer(self.text.len() as i64);
        if options.length {
            return length.into();
        }
        if !options.matches {
            return BytesFrame::BulkString(self.text.into()).into();
        }
        let range = |from: usize, length: usize| {
            let (first, last) = (from as i64, (from + length) as i64 - 1);
            BytesFrame::Array(vec![BytesFrame::Integer(first), BytesFrame::Integer(last)])
        };
        let parts = self.parts.into_iter();
        let parts = parts.filter(|(.., length)| *length >= options.shortest);
        let parts = parts.map(|(one, other, length)| {
            let mut part = vec![range(one, length), range(other, length)];
            if options.with_lengths {
                part.push(BytesFrame::Integer(length as i64));
            }
            BytesFrame::Array(part)
        });
        Reply::Map(BytesFrame::Array(vec![
            BytesFrame::BulkString("matches".into()),
            BytesFrame::Array(parts.collect()),
            BytesFrame::BulkString("len".into()),
            length,
        ]))
    }
}

/// Builds the backtracking table. Bit `(i, j)` is set if dropping `one[i]` leaves a longer common
/// subsequence than dropping `other[j]`.
fn longer_above(one: &[u8], other: &[u8]) -> Bits {
    let mut bits = Bits::new(one.len() * other.len());
    // The previous row: the subsequence length for each prefix of `other`.
    let mut above = vec![0u32; other.len() + 1];
    let mut row = above.clone();
    for (i, byte) in one.iter().enumerate() {
        for (j, another) in other.iter().enumerate() {
            row[j + 1] = if byte == another {
                above[j] + 1
            } else {
                above[j + 1].max(row[j])
            };
            if above[j + 1] > row[j] {
                bits.set(i * other.len() + j);
            }
        }
        std::mem::swap(&mut above, &mut row);
    }
    bits
}

struct Bits(Vec<u64>);

impl Bits {
    fn new(count: usize) -> Self {
        Self(vec![0; count.div_ceil(64)])
    }

    fn set(&mut self, at: usize) {
        self.0[at / 64] |= 1 << (at % 64);
    }

    fn get(&self, at: usize) -> bool {
        self.0[at / 64] >> (at % 64) & 1 == 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_subsequence_and_match_positions() {
        let common = Common::of(b"ohmytext", b"mynewtext");
        assert_eq!(common.text, b"mytext");
        assert_eq!(common.parts, [(4, 5, 4), (2, 0, 2)]);
        assert_eq!(Common::of(b"", b"abc"), Common::default());
        assert_eq!(Common::of(b"abc", b"xyz"), Common::default());
    }
}
