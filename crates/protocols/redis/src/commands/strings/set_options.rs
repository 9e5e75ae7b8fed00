//! Parses the options of `SET`.

use bytes::Bytes;
use infinicache_engine::{Expiry, WriteOptions};
use infinicache_wire::write_options::WriteOptionsError;

use super::comparison::Comparison;
use crate::error_reply::ErrorReply;

/// The options that follow the value of a `SET`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SetOptions {
    pub(crate) write_options: WriteOptions,
    /// An additional condition on the previous value.
    pub(crate) comparison: Option<Comparison>,
}

impl From<WriteOptions> for SetOptions {
    fn from(write_options: WriteOptions) -> Self {
        Self {
            write_options,
            comparison: None,
        }
    }
}

impl SetOptions {
    pub(crate) fn parse(args: &[Bytes], now: u64) -> Result<Self, ErrorReply> {
        let (write_options, comparison) = match WriteOptions::parse(args) {
            // `WriteOptions` does not know comparisons: extract them and parse again.
            Err(WriteOptionsError::Syntax) => {
                let (comparison, others) = Comparison::extract(args)?;
                (WriteOptions::parse(&others)?, comparison)
            }
            write_options => (write_options?, None),
        };
        if comparison.is_some() && write_options.condition.is_some() {
            return Err(ErrorReply::SYNTAX);
        }
        let write_options = with_absolute_expiry(write_options, now)?;
        Ok(Self {
            write_options,
            comparison,
        })
    }

    /// Returns whether the write is independent of the previous value.
    pub(crate) fn are_blind(&self) -> bool {
        self.write_options.is_blind() && self.comparison.is_none()
    }
}

/// Converts a time to live into an absolute expiry, counted from `now`.
pub(crate) fn with_absolute_expiry(
    mut write_options: WriteOptions,
    now: u64,
) -> Result<WriteOptions, WriteOptionsError> {
    if let Expiry::After(ttl_ms) = write_options.expiry {
        let at = now.checked_add(ttl_ms);
        // Redis stores times as signed integers.
        let at = at.filter(|&at| i64::try_from(at).is_ok());
        write_options.expiry = Expiry::At(at.ok_or(WriteOptionsError::ExpireTime)?);
    }
    Ok(write_options)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_is_made_absolute() {
        for (line, at) in [
            ("EX 10", 1_010_000),
            ("px 10", 1_000_010),
            ("EXAT 10", 10_000),
            ("PXAT 10", 10),
        ] {
            let args: Vec<Bytes> = line.split(' ').map(|arg| arg.to_owned().into()).collect();
            let options = SetOptions::parse(&args, 1_000_000).unwrap();
            assert_eq!(options.write_options.expiry, Expiry::At(at), "{line}");
        }
    }

    #[test]
    fn expiry_beyond_i64_is_rejected() {
        let longest = WriteOptions {
            expiry: Expiry::After(i64::MAX as u64),
            ..WriteOptions::default()
        };
        assert!(with_absolute_expiry(longest, 0).is_ok());
        assert_eq!(
            with_absolute_expiry(longest, 1),
            Err(WriteOptionsError::ExpireTime)
        );
    }
}
