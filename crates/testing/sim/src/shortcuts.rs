//! Recognizes the requests that save round trips, so that tests can check that random runs reach them.

/// The start of a write that is searched. It has the first two commands of a pipeline.
const HEAD_BYTES: usize = 256;

/// A request that saves round trips, with its name in [`Outcome::served`](crate::Outcome::served).
pub(crate) enum Shortcut {
    /// The commit of a ticket's `write`.
    Ticket { write: String },
    /// Commands that the leader runs concurrently.
    Pipeline(&'static str),
}

/// Returns the shortcut that a write of `bytes` begins with. Finds none on encrypted links.
pub(crate) fn recognize(bytes: &[u8]) -> Option<Shortcut> {
    let head = String::from_utf8_lossy(&bytes[..bytes.len().min(HEAD_BYTES)]);
    // The lines that follow the lengths of RESP.
    let words = Vec::from_iter(head.lines().filter(|line| !line.starts_with(['*', '$'])));
    match words[..] {
        ["IC.COMMIT", write, _, "TICKET", ..] => Some(Shortcut::Ticket {
            write: write.into(),
        }),
        ["IC.COMMIT", ref rest @ ..] if rest.contains(&"IC.COMMIT") => {
            Some(Shortcut::Pipeline("batch"))
        }
        ["IC.LOCATE", ref rest @ ..] if rest.contains(&"PEEK") && rest.contains(&"LEASE") => {
            Some(Shortcut::Pipeline("lease of listed keys"))
        }
        _ => None,
    }
}
