//! The names of repositories, and the paths at which a hub has them.

use std::fmt;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// The host of the public hub.
pub const PUBLIC_HUB: &str = "huggingface.co";

/// The hosts to which the public hub redirects downloads.
pub const PUBLIC_HUB_DOWNLOADS: &[&str] = &["*.huggingface.co", "*.hf.co"];

/// The query with which `hf download` lists a commit. A mirror that has stored one listing can thus answer all clients.
pub const TREE_QUERY: &str = "recursive=true&expand=false";

const IN_SEGMENT: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
const IN_PATH: &AsciiSet = &IN_SEGMENT.remove(b'/');

/// A file or directory in a hub's repository. It displays as its `hf://` URL.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Repository {
    /// `models`, `datasets` or `spaces`.
    pub kind: &'static str,
    /// `OWNER/NAME`, or only the name of an old repository.
    pub id: String,
    /// A branch, tag or commit, without percent-encoding.
    pub revision: String,
    /// The path within the repository, which is empty for the root.
    pub path: String,
}

impl Repository {
    /// Parses `[datasets/]OWNER/NAME[@REVISION][/PATH]`, which may start with the public hub's host.
    pub fn parse(text: &str) -> Option<Self> {
        let text = split_first(text, &["hf.co", PUBLIC_HUB]).map_or(text, |(_, rest)| rest);
        let kinds = ["models", "datasets", "spaces"];
        let (kind, text) = split_first(text, &kinds).unwrap_or(("models", text));
        let segments = Vec::from_iter(text.split('/'));
        let has_owner = segments.len() > 1 && !segments[0].contains('@');
        let (name, mut rest) = segments.split_at(if has_owner { 2 } else { 1 });
        let name = name.join("/");
        let (id, revision) = name.split_once('@').unwrap_or((&name, "main"));
        let revision = percent_decode_str(revision).decode_utf8().ok()?;
        let mut revision = revision.into_owned();
        // The hub's own clients accept these slashes without encoding.
        if let ("refs", [group @ ("pr" | "convert"), member, after @ ..]) = (&*revision, rest) {
            revision = format!("refs/{group}/{member}");
            rest = after;
        }
        let path = rest.join("/");
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte);
        let is_valid = id.bytes().all(is_allowed)
            && is_relative_path(id)
            && is_relative_path(&revision)
            && (rest.is_empty() || is_relative_path(&path));
        is_valid.then(|| Self {
            kind,
            id: id.to_owned(),
            revision,
            path,
        })
    }

    /// Returns the name that URLs have, in which only models lack their kind.
    pub fn full_name(&self) -> String {
        match self.kind {
            "models" => self.id.clone(),
            kind => format!("{kind}/{}", self.id),
        }
    }

    /// Returns the `hf://` URL of this path at `revision`.
    pub fn url_at(&self, revision: &str) -> String {
        let revision = revision.replace('%', "%25").replace('/', "%2F");
        let separator = if self.path.is_empty() { "" } else { "/" };
        let name = self.full_name();
        format!("hf://{name}@{revision}{separator}{}", self.path)
    }

    /// Returns the target of an API request such as `tree`. Each of the `segments` may contain slashes.
    pub(crate) fn api_target(&self, action: &str, segments: &[&str]) -> String {
        let mut target = format!("/api/{}/{}/{action}", self.kind, self.id);
        for segment in segments.iter().filter(|segment| !segment.is_empty()) {
            target.push('/');
            target.extend(utf8_percent_encode(segment, IN_SEGMENT));
        }
        target
    }
}

impl fmt::Display for Repository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let url = self.url_at(&self.revision);
        // Without an owner, only the revision separates the name from the path.
        if self.revision == "main" && (self.id.contains('/') || self.path.is_empty()) {
            url.replacen("@main", "", 1).fmt(f)
        } else {
            url.fmt(f)
        }
    }
}

/// Returns the encoded absolute path at which a hub has the file `path` of `revision`.
pub fn file_target(repository: &Repository, revision: &str, path: &str) -> String {
    let revision = utf8_percent_encode(revision, IN_SEGMENT);
    let path = utf8_percent_encode(path, IN_PATH);
    format!("/{}/resolve/{revision}/{path}", repository.full_name())
}

/// Returns the one of `names` that is the first segment of `text` in any case, and the rest.
fn split_first<'a>(text: &'a str, names: &[&'static str]) -> Option<(&'static str, &'a str)> {
    let (first, rest) = text.split_once('/')?;
    let name = names.iter().find(|name| name.eq_ignore_ascii_case(first))?;
    Some((name, rest))
}

/// Returns whether `name` stays within a directory, and is the only spelling of its path.
pub fn is_relative_path(name: &str) -> bool {
    !name.contains('\0') && name.split('/').all(|part| !matches!(part, "" | "." | ".."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_become_paths_within_their_repository() {
        for (text, expected) in [
            ("o/n", Some("/o/n/resolve/main/")),
            ("gpt2@v1/a b", Some("/gpt2/resolve/v1/a%20b")),
            ("HF.co/o/n@v1.0/a/b", Some("/o/n/resolve/v1.0/a/b")),
            (
                "Datasets/o/n@refs/pr/1/a?",
                Some("/datasets/o/n/resolve/refs%2Fpr%2F1/a%3F"),
            ),
            ("o/n@a%2fb+c", Some("/o/n/resolve/a%2Fb%2Bc/")),
            ("o/n@", None),
            ("o/n@%2e%2e", None),
            ("o/..", None),
            ("o/n:v1", None),
            ("o/n/../m", None),
        ] {
            let target = Repository::parse(text).map(|at| file_target(&at, &at.revision, &at.path));
            assert_eq!(target.as_deref(), expected, "{text}");
        }
    }
}
