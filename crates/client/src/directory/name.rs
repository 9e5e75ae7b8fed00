//! Parses the name of a source.

use percent_encoding::percent_decode_str;

use crate::error::{Error, ErrorKind};

const HUB_SCHEME: &str = "hf://";
const BUCKET_SCHEMES: [&str; 2] = ["infinicache://", "s3://"];

/// The parsed name of a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Name {
    /// `BUCKET/` or `BUCKET/PREFIX/`.
    Prefix(String),
    Repository(Repository),
}

/// A directory in a hub's repository.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Repository {
    /// `models`, `datasets` or `spaces`.
    pub(super) kind: &'static str,
    /// `OWNER/NAME`, or only the name of an old repository.
    pub(super) id: String,
    /// A branch, tag or commit, without percent-encoding.
    pub(super) revision: String,
    /// Empty for the root.
    pub(super) path: String,
}

impl Name {
    pub(super) fn parse(text: &str) -> Result<Self, Error> {
        let invalid =
            |expected| Error::new(ErrorKind::InvalidInput, format!("{text:?}: {expected}"));
        if let Some(rest) = strip_prefix(text, HUB_SCHEME) {
            let repository = Repository::parse(rest.trim_end_matches('/'));
            return repository
                .map(Self::Repository)
                .ok_or_else(|| invalid("expected hf://OWNER/NAME[@REVISION][/PATH]"));
        }
        let mut rests = BUCKET_SCHEMES.iter().map(|it| strip_prefix(text, it));
        let path = rests.find_map(|rest| rest).unwrap_or(text);
        let bucket = path.split('/').next().unwrap_or_default();
        if bucket.is_empty() || bucket.contains(':') || bucket.starts_with(['.', '~']) {
            return Err(invalid("expected BUCKET[/PREFIX] or hf://OWNER/NAME"));
        }
        Ok(Self::Prefix(format!("{}/", path.trim_end_matches('/'))))
    }
}

impl Repository {
    fn parse(text: &str) -> Option<Self> {
        let mut segments = Vec::from_iter(text.split('/'));
        let kinds = ["models", "datasets", "spaces"].into_iter();
        let mut stated = kinds.filter(|kind| kind.eq_ignore_ascii_case(segments[0]));
        let kind = stated.next().filter(|_| segments.len() > 1);
        if kind.is_some() {
            segments.remove(0);
        }
        let has_owner = segments.len() > 1 && !segments[0].contains('@');
        let (name, mut rest) = segments.split_at(if has_owner { 2 } else { 1 });
        let name = name.join("/");
        let (id, revision) = name.split_once('@').unwrap_or((&name, "main"));
        let mut revision = percent_decode_str(revision)
            .decode_utf8()
            .ok()?
            .into_owned();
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
            kind: kind.unwrap_or("models"),
            id: id.to_owned(),
            revision,
            path,
        })
    }

    /// Returns the name that URLs have, in which only models lack their kind.
    pub(super) fn full_name(&self) -> String {
        match self.kind {
            "models" => self.id.clone(),
            kind => format!("{kind}/{}", self.id),
        }
    }

    /// Returns the `hf://` URL of this directory at `commit`.
    pub(super) fn url_at(&self, commit: &str) -> String {
        let separator = if self.path.is_empty() { "" } else { "/" };
        let name = self.full_name();
        format!("{HUB_SCHEME}{name}@{commit}{separator}{}", self.path)
    }
}

fn strip_prefix<'a>(text: &'a str, scheme: &str) -> Option<&'a str> {
    let (start, rest) = text.split_at_checked(scheme.len())?;
    start.eq_ignore_ascii_case(scheme).then_some(rest)
}

/// Returns whether `name` stays within a directory, and is the only spelling of its path.
pub(super) fn is_relative_path(name: &str) -> bool {
    !name.contains('\0') && name.split('/').all(|it| !matches!(it, "" | "." | ".."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names() {
        for (text, expected) in [
            ("models", Some("models/")),
            ("S3://models/a b//", Some("models/a b/")),
            ("infinicache://models/a", Some("models/a/")),
            ("HF://o/n/", Some("hf://o/n@main")),
            ("hf://gpt2", Some("hf://gpt2@main")),
            ("hf://gpt2@v1/onnx", Some("hf://gpt2@v1/onnx")),
            ("hf://o/n@a%2Fb/c/d", Some("hf://o/n@a/b/c/d")),
            ("hf://Datasets/o/n/x", Some("hf://datasets/o/n@main/x")),
            ("", None),
            ("/models", None),
            ("./models", None),
            ("gs://models", None),
            ("hf://", None),
            ("hf://../x", None),
            ("hf://o/n@", None),
            ("hf://o/n@%2e%2e", None),
            ("hf://o/n/../m", None),
            ("hf://a b/c", None),
        ] {
            let described = Name::parse(text).ok().map(|name| match name {
                Name::Prefix(prefix) => prefix,
                Name::Repository(repository) => repository.url_at(&repository.revision),
            });
            assert_eq!(described.as_deref(), expected, "{text}");
        }
        let request = Repository::parse("o/n@refs/pr/1/unet").unwrap();
        assert_eq!([request.revision, request.path], ["refs/pr/1", "unet"]);
    }
}
