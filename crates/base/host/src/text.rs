//! Reads text files the same way whichever editor or system saved them. It knows no file format.
//!
//! - [`TextReader`]: converts a stream to UTF-8 with LF line endings;
//! - [`read`], [`decode`]: convert an entire file, with a size limit;
//! - [`unquote`]: one value, without what files and shells leave around it;
//! - [`secret`]: passwords and secrets, which may also be binary.

mod file;
mod reader;
pub mod secret;

pub use file::{MAX_FILE_BYTES, decode, ensure_complete, excerpt, read, read_bytes, read_utf8};
pub use reader::TextReader;

/// Removes byte order marks, whitespace and pairs of quotes from both ends.
pub fn unquote(text: &str) -> &str {
    let text = text.trim_matches(|it: char| it.is_whitespace() || it == '\u{FEFF}');
    let inside = |quote| {
        let inner = text.strip_prefix(quote)?.strip_suffix(quote)?;
        // `"a","b"` is not one quoted text.
        (!inner.contains(quote)).then_some(inner)
    };
    ['"', '\'']
        .into_iter()
        .find_map(inside)
        .map_or(text, unquote)
}
