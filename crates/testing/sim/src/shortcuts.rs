//! Recognizes the requests that save round trips, so that tests can check that random runs reach them.

/// The start of a write that is searched. It has the first two commands of a pipeline.
const HEAD_BYTES: usize = 256;

/// A request that saves round trips, with its name in [`Outcome::served`](crate::Outcome::served).
pub(crate) enum Shortcut {
    /// The commit of a ticket's `write`.
    Ticket { kind: &'static str, write: String },
    /// Commands that the leader runs concurrently.
    Pipeline(&'static str),
}

/// Returns the shortcut that a write of `bytes` begins with. Finds none on encrypted links.
pub(crate) fn recognize(bytes: &[u8]) -> Option<Shortcut> {
    let head = String::from_utf8_lossy(&bytes[..bytes.len().min(HEAD_BYTES)]);
    if let Some((_, id)) = head.split_once("ic-ticket=") {
        return Some(Shortcut::Ticket {
            kind: "bucket ticket",
            write: id.split([':', '%']).next()?.into(),
        });
    }
    // The lines that follow the lengths of RESP.
    let words = Vec::from_iter(head.lines().filter(|line| !line.starts_with(['*', '$'])));
    // A front refers to a ticket by its write alone, and to an open write with its holders.
    let reference = words.iter().find_map(|it| it.strip_prefix('@'));
    if let Some((_, write)) = reference.and_then(|it| it.split_once(' '))
        && !write.contains(' ')
    {
        return Some(Shortcut::Ticket {
            kind: "front ticket",
            write: write.into(),
        });
    }
    match words[..] {
        ["IC.COMMIT", write, _, "TICKET", ..] => Some(Shortcut::Ticket {
            kind: "ticket",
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
