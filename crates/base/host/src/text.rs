//! Reads text files the same way whichever editor or system saved them.
//!
//! - [`TextReader`]: converts a stream to UTF-8 with LF line endings;
//! - [`read`], [`decode`]: convert an entire file, with a size limit;
//! - [`unquote`]: one value, without what files and shells leave around it;
//! - [`settings`]: lines of `NAME=VALUE` pairs, with comments;
//! - [`secret`]: passwords and secrets, which may also be binary.

mod file;
mod quotes;
mod reader;
pub mod secret;
pub mod settings;

pub use file::{MAX_FILE_BYTES, decode, ensure_complete, excerpt, read, read_bytes, read_utf8};
pub use quotes::unquote;
pub use reader::TextReader;
