//! ```text
//! GET key
//! ```
//!
//! The value, or null. A value that was lost is a miss.

use bytes::Bytes;

use crate::{
    arguments::key,
    error_reply::ErrorReply,
    value::read::{Part, Read},
};

pub(crate) fn parse(args: &[Bytes]) -> Result<Read<'_>, ErrorReply> {
    Ok(Read {
        key: key(&args[1])?,
        part: Part::All,
    })
}
