//! ```text
//! DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]
//! DELIFEQ key value
//! ```
//!
//! Comparisons: what must hold of the bytes of a value before it is removed, or replaced by a `SET`
//! with the same options. So of several clients that know a value, one alone changes it.
//!
//! Of a key without a value nothing is equal: a `SET` stores with `IFNE` and `IFDNE` then, and
//! nothing is removed.

use std::{mem, ops::ControlFlow};

use bytes::Bytes;
use infinicache_cache::{Keyspace, ObjectRef};
use redis_protocol::resp2::types::BytesFrame;

use super::{DIGEST_DIGITS, digest_of};
use crate::{
    arguments::{key, word},
    error_reply::{Answer, ErrorReply},
    value::read,
};

/// What must hold of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Comparison {
    /// Whether it shall be equal, or shall not.
    is_equal: bool,
    with: With,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum With {
    Value(Bytes),
    Digest(Bytes),
}

pub(crate) async fn delete(keyspace: &Keyspace, name: &str, args: &[Bytes]) -> Answer {
    let key = key(&args[1])?;
    let option = match &args[2..] {
        [] => None,
        [option, with] => Some((option, with)),
        _ => return Err(ErrorReply::arity(name)),
    };
    let keyspace = keyspace.hold(std::slice::from_ref(key)).await;
    let Some(value) = keyspace.find(key).await? else {
        return Ok(BytesFrame::Integer(0));
    };
    if let Some((option, with)) = option {
        let comparison = Comparison::named(option, with).ok_or(ErrorReply::text(
            "ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE",
        ))?;
        if !comparison.holds(&keyspace, Some(value)).await? {
            return Ok(BytesFrame::Integer(0));
        }
    }
    let is_deleted = keyspace.delete(key).await?;
    Ok(BytesFrame::Integer(is_deleted.into()))
}

pub(crate) async fn delete_if_equal(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let key = key(&args[1])?;
    let keyspace = keyspace.hold(std::slice::from_ref(key)).await;
    let comparison = Comparison {
        is_equal: true,
        with: With::Value(args[2].clone()),
    };
    let value = keyspace.find(key).await?;
    let is_deleted = comparison.holds(&keyspace, value).await? && keyspace.delete(key).await?;
    Ok(BytesFrame::Integer(is_deleted.into()))
}

impl Comparison {
    fn named(option: &[u8], with: &Bytes) -> Option<Self> {
        let with = with.clone();
        let (is_equal, with) = match word(option).as_str() {
            "IFEQ" => (true, With::Value(with)),
            "IFNE" => (false, With::Value(with)),
            "IFDEQ" => (true, With::Digest(with)),
            "IFDNE" => (false, With::Digest(with)),
            _ => return None,
        };
        Some(Self { is_equal, with })
    }

    /// The comparison among the options of a `SET`, and the other options.
    ///
    /// # Errors
    ///
    /// If there are several that differ in kind.
    pub(crate) fn among(options: &[Bytes]) -> Result<(Option<Self>, Vec<Bytes>), ErrorReply> {
        let (mut comparison, mut others) = (None::<Self>, Vec::new());
        let mut rest = options;
        while let [option, following @ ..] = rest {
            let found = following.first().and_then(|it| Self::named(option, it));
            if let Some(found) = found {
                if comparison
                    .as_ref()
                    .is_some_and(|before| !before.is_like(&found))
                {
                    return Err(ErrorReply::SYNTAX);
                }
                (comparison, rest) = (Some(found), &following[1..]);
                continue;
            }
            // What follows such an option is its number, whatever it reads like.
            let is_time = ["EX", "PX", "EXAT", "PXAT"].contains(&word(option).as_str());
            let taken = if is_time { 2 } else { 1 }.min(rest.len());
            others.extend_from_slice(&rest[..taken]);
            rest = &rest[taken..];
        }
        Ok((comparison, others))
    }

    fn is_like(&self, other: &Self) -> bool {
        let kind = |it: &Self| (it.is_equal, mem::discriminant(&it.with));
        kind(self) == kind(other)
    }

    /// How long it is what the value is compared with.
    pub(crate) fn length(&self) -> usize {
        let (With::Value(with) | With::Digest(with)) = &self.with;
        with.len()
    }

    /// Whether it holds of the value of a key.
    ///
    /// # Errors
    ///
    /// If the value cannot be read, or the digest is none.
    pub(crate) async fn holds(
        self,
        keyspace: &Keyspace,
        value: Option<ObjectRef>,
    ) -> Result<bool, ErrorReply> {
        let Some(value) = value else {
            return Ok(!self.is_equal);
        };
        let is_equal = match &self.with {
            With::Value(bytes) => is(keyspace, value, bytes).await?,
            With::Digest(digest) if digest.len() == DIGEST_DIGITS => {
                let is = digest_of(keyspace, value).await?;
                is.as_bytes().eq_ignore_ascii_case(digest)
            }
            With::Digest(_) => {
                return Err(ErrorReply::text(
                    "ERR must be exactly 16 hexadecimal characters",
                ));
            }
        };
        Ok(is_equal == self.is_equal)
    }
}

/// Whether a value consists of these bytes.
async fn is(keyspace: &Keyspace, value: ObjectRef, bytes: &[u8]) -> Result<bool, ErrorReply> {
    let size = value.size();
    if size != bytes.len() as u64 {
        return Ok(false);
    }
    let mut rest = bytes;
    read::each_piece(keyspace, value, 0..size, |piece| {
        match rest.strip_prefix(piece) {
            Some(behind) => rest = behind,
            None => return ControlFlow::Break(()),
        }
        ControlFlow::Continue(())
    })
    .await?;
    Ok(rest.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comparison_is_found_among_the_options_of_a_set() {
        let among = |line: &str| {
            let options: Vec<Bytes> = line.split(' ').map(|it| it.to_owned().into()).collect();
            let (comparison, others) = Comparison::among(&options)?;
            let comparison = comparison.map(|it| (it.is_equal, format!("{:?}", it.with)));
            Ok::<_, ErrorReply>((comparison, others.join(&b' ')))
        };
        let equal = |with: &str| Some((true, with.to_owned()));
        for (line, comparison, others) in [
            ("ifeq a GET", equal("Value(b\"a\")"), "GET"),
            ("EX 10 IFEQ NX", equal("Value(b\"NX\")"), "EX 10"),
            ("IFEQ a IFEQ b", equal("Value(b\"b\")"), ""),
            ("NX IFDEQ a XX", equal("Digest(b\"a\")"), "NX XX"),
            // Without what they need, they are none of the options of a SET.
            ("IFEQ", None, "IFEQ"),
            ("EX IFEQ a", None, "EX IFEQ a"),
        ] {
            let expected = (comparison, others.as_bytes().to_vec());
            assert_eq!(among(line), Ok(expected), "{line}");
        }
        assert_eq!(among("IFEQ a IFNE b"), Err(ErrorReply::SYNTAX));
        assert_eq!(among("IFEQ a IFDEQ b"), Err(ErrorReply::SYNTAX));
    }
}
