//! Formats an error and its sources on one line.

use std::error::Error;

/// Joins the messages of `error` and its sources. HTTP clients put the cause only in a source.
pub fn chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(deeper) = source {
        let more = deeper.to_string();
        if !text.ends_with(&more) {
            text.push_str(": ");
            text.push_str(&more);
        }
        source = deeper.source();
    }
    text
}
