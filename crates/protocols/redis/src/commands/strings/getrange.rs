//! ```text
//! GETRANGE key start end
//! ```
//!
//! The bytes from `start` to `end`, both included; negative ones count from the
//! end of the value. Only the stripes that hold them are read.

use bytes::Bytes;

use crate::{
    arguments::{integer, key},
    error_reply::ErrorReply,
    value::read::{Part, Read},
};

pub(crate) fn parse(args: &[Bytes]) -> Result<Read<'_>, ErrorReply> {
    let part = Part::Between(integer(&args[2])?, integer(&args[3])?);
    Ok(Read {
        key: key(&args[1])?,
        part,
    })
}
