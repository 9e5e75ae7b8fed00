//! Reads text files the same way whichever editor or system saved them. It knows no file format.
//!
//! - [`TextReader`]: converts a stream to UTF-8 with LF line endings;
//! - [`read`], [`decode`]: convert an entire file, with a size limit;
//! - [`secret`]: passwords and secrets, which may also be binary.

mod file;
mod reader;
pub mod secret;

pub use file::{MAX_FILE_BYTES, decode, ensure_complete, excerpt, read, read_bytes, read_utf8};
pub use reader::TextReader;
