//! ```text
//! DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]
//! DELIFEQ key value
//! ```
//!
//! Compare-and-delete, and the same conditions for `SET`. Of several clients that expect the same
//! value, only one succeeds in changing it.
//!
//! A missing key equals nothing: `SET` succeeds with `IFNE` and `IFDNE`, and nothing is deleted.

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

/// A condition on the current value of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Comparison {
    /// True if the condition requires equality, false if it requires inequality.
    is_equal: bool,
    with: Operand,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Operand {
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
        // Like `DEL`, this must keep an expired or deleted value from returning after a failover.
        keyspace.delete(key).await?;
        return Ok(BytesFrame::Integer(0));
    };
    if let Some((option, with)) = option {
        let comparison = Comparison::parse(option, with).ok_or(ErrorReply::text(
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
        with: Operand::Value(args[2].clone()),
    };
    let value = keyspace.find(key).await?;
    // An absent key is deleted too, as in `delete`.
    let deletes = value.is_none() || comparison.holds(&keyspace, value).await?;
    let is_deleted = deletes && keyspace.delete(key).await?;
    Ok(BytesFrame::Integer(is_deleted.into()))
}

impl Comparison {
    fn parse(option: &[u8], with: &Bytes) -> Option<Self> {
        let with = with.clone();
        let (is_equal, with) = match word(option).as_str() {
            "IFEQ" => (true, Operand::Value(with)),
            "IFNE" => (false, Operand::Value(with)),
            "IFDEQ" => (true, Operand::Digest(with)),
            "IFDNE" => (false, Operand::Digest(with)),
            _ => return None,
        };
        Some(Self { is_equal, with })
    }

    /// Splits the options of a `SET` into the comparison and the remaining options.
    ///
    /// # Errors
    ///
    /// Returns a syntax error if there are comparisons of different kinds.
    pub(crate) fn extract(options: &[Bytes]) -> Result<(Option<Self>, Vec<Bytes>), ErrorReply> {
        let (mut comparison, mut others) = (None::<Self>, Vec::new());
        let mut rest = options;
        while let [option, following @ ..] = rest {
            let found = following.first().and_then(|it| Self::parse(option, it));
            if let Some(found) = found {
                if comparison
                    .as_ref()
                    .is_some_and(|before| !before.is_same_kind(&found))
                {
                    return Err(ErrorReply::SYNTAX);
                }
                (comparison, rest) = (Some(found), &following[1..]);
                continue;
            }
            // The argument after an expiry option is its value, even if it looks like an option.
            let is_time = ["EX", "PX", "EXAT", "PXAT"].contains(&word(option).as_str());
            let taken = if is_time { 2 } else { 1 }.min(rest.len());
            others.extend_from_slice(&rest[..taken]);
            rest = &rest[taken..];
        }
        Ok((comparison, others))
    }

    fn is_same_kind(&self, other: &Self) -> bool {
        let kind = |it: &Self| (it.is_equal, mem::discriminant(&it.with));
        kind(self) == kind(other)
    }

    /// Returns the length of the operand in bytes.
    pub(crate) fn length(&self) -> usize {
        let (Operand::Value(with) | Operand::Digest(with)) = &self.with;
        with.len()
    }

    /// Returns whether the condition holds for `value`.
    ///
    /// # Errors
    ///
    /// Fails if the value cannot be read or the digest has the wrong length.
    pub(crate) async fn holds(
        self,
        keyspace: &Keyspace,
        value: Option<ObjectRef>,
    ) -> Result<bool, ErrorReply> {
        let Some(value) = value else {
            return Ok(!self.is_equal);
        };
        let is_equal = match &self.with {
            Operand::Value(bytes) => value_equals(keyspace, value, bytes).await?,
            Operand::Digest(digest) if digest.len() == DIGEST_DIGITS => {
                let is = digest_of(keyspace, value).await?;
                is.as_bytes().eq_ignore_ascii_case(digest)
            }
            Operand::Digest(_) => {
                return Err(ErrorReply::text(
                    "ERR must be exactly 16 hexadecimal characters",
                ));
            }
        };
        Ok(is_equal == self.is_equal)
    }
}

/// Returns whether `value` equals `bytes`.
async fn value_equals(
    keyspace: &Keyspace,
    value: ObjectRef,
    bytes: &[u8],
) -> Result<bool, ErrorReply> {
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
    fn comparison_is_extracted_from_set_options() {
        let among = |line: &str| {
            let options: Vec<Bytes> = line.split(' ').map(|it| it.to_owned().into()).collect();
            let (comparison, others) = Comparison::extract(&options)?;
            let comparison = comparison.map(|it| (it.is_equal, format!("{:?}", it.with)));
            Ok::<_, ErrorReply>((comparison, others.join(&b' ')))
        };
        let equal = |with: &str| Some((true, with.to_owned()));
        for (line, comparison, others) in [
            ("ifeq a GET", equal("Value(b\"a\")"), "GET"),
            ("EX 10 IFEQ NX", equal("Value(b\"NX\")"), "EX 10"),
            ("IFEQ a IFEQ b", equal("Value(b\"b\")"), ""),
            ("NX IFDEQ a XX", equal("Digest(b\"a\")"), "NX XX"),
            // Without an operand, or as the argument of `EX`, `IFEQ` is not a comparison.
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
