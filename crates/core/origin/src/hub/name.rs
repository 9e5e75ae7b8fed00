//! The names of repositories in `hf://` URLs.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// The characters of a revision that are percent-encoded in a URL.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// The host of the public hub.
pub const PUBLIC_HUB: &str = "huggingface.co";

/// The hosts to which the public hub redirects downloads.
pub const PUBLIC_HUB_DOWNLOADS: &[&str] = &["*.huggingface.co", "*.hf.co"];

/// The parts of `[datasets/]OWNER/NAME[@REVISION][/PATH]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HubName {
    /// `models`, `datasets` or `spaces`.
    pub kind: &'static str,
    /// `OWNER/NAME`, or only the name of an old repository.
    pub repository: String,
    /// A branch, tag or commit, in which a slash is `%2F`.
    pub revision: String,
    /// A file or directory, or an empty text for the root.
    pub path: String,
}

impl HubName {
    /// Splits the text after `hf://`, without validating its parts.
    pub fn split(text: &str) -> Self {
        let text = split_first(text, &["hf.co", PUBLIC_HUB]).map_or(text, |it| it.1);
        let kinds = ["models", "datasets", "spaces"];
        let (kind, text) = split_first(text, &kinds).unwrap_or(("models", text));
        let parts = Vec::from_iter(text.split('/'));
        let length = if parts[0].contains('@') {
            1
        } else {
            parts.len().min(2)
        };
        let (name, mut rest) = (parts[..length].join("/"), &parts[length..]);
        let (repository, revision) = name.split_once('@').unwrap_or((&name, "main"));
        let mut revision = revision.to_owned();
        if let ("refs", [kind @ ("pr" | "convert"), number, after @ ..]) = (&*revision, rest) {
            (revision, rest) = (format!("refs%2F{kind}%2F{number}"), after);
        }
        Self {
            kind,
            repository: repository.to_owned(),
            revision,
            path: rest.join("/"),
        }
    }

    /// Parses the name of an origin. Its repository and revision are safe in the path of a URL.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let name = Self::split(text);
        let is_segment = |it: &str| !matches!(it, "" | "." | "..");
        let is_allowed = |it: u8| it.is_ascii_alphanumeric() || b"-_./".contains(&it);
        let revision = percent_decode_str(&name.revision).decode_utf8().ok()?;
        let is_valid = name.repository.contains('/')
            && name.repository.bytes().all(is_allowed)
            && name.repository.split('/').all(is_segment)
            && revision.split('/').all(is_segment)
            && (name.path.is_empty() || name.path.split('/').all(is_segment));
        let revision = utf8_percent_encode(&revision, ENCODED).to_string();
        is_valid.then_some(Self { revision, ..name })
    }
}

/// Returns the one of `names` that is the first segment of `text` in any case, and the rest.
fn split_first<'a>(text: &'a str, names: &[&'static str]) -> Option<(&'static str, &'a str)> {
    let (first, rest) = text.split_once('/')?;
    let name = names.iter().find(|it| it.eq_ignore_ascii_case(first))?;
    Some((name, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_needs_an_owner_and_a_name() {
        for (text, expected) in [
            ("o/n", Some("models o/n main ")),
            ("hf.co/o/n@v1.0/a/b", Some("models o/n v1.0 a/b")),
            (
                "Datasets/o/n@refs/pr/1",
                Some("datasets o/n refs%2Fpr%2F1 "),
            ),
            ("o/n@a%2fb+c", Some("models o/n a%2Fb%2Bc ")),
            ("n", None),
            ("token@o/n", None),
            ("o/n@", None),
            ("o/n@%2e%2e", None),
            ("o/..", None),
            ("o/n:v1", None),
            ("o/n/../m", None),
        ] {
            let parts = |it: HubName| [it.kind, &it.repository, &it.revision, &it.path].join(" ");
            assert_eq!(
                HubName::parse(text).map(parts).as_deref(),
                expected,
                "{text}"
            );
        }
    }
}
