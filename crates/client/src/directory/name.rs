//! Parses the name of a key, an object, a model or an image.

use std::fmt;

use percent_encoding::percent_decode_str;

use crate::error::{Error, ErrorKind};

const HUB_SCHEME: &str = "hf://";
const IMAGE_SCHEME: &str = "oci://";
const BUCKET_SCHEMES: [&str; 2] = ["infinicache://", "s3://"];

/// The hosts that a name has if it was copied from the public hub's address.
const HUB_HOSTS: [&str; 2] = ["hf.co/", "huggingface.co/"];

/// The name of something in a cache. Different spellings of one URL are equal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Name {
    /// A key or key prefix without a known scheme. The objects of a bucket are the keys `BUCKET/KEY`.
    Key(Vec<u8>),
    /// `s3://BUCKET[/KEY]` or `infinicache://BUCKET[/KEY]`.
    Object(ObjectName),
    /// `hf://[datasets/]OWNER/NAME[@REVISION][/PATH]`.
    Repository(Repository),
    /// The whole text of an `oci://` URL, which only a mirror validates.
    Image(String),
}

/// An object or a prefix in a bucket. It displays as `BUCKET/KEY`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectName {
    /// The name of the bucket.
    pub bucket: String,
    /// The key or prefix within the bucket, which is empty for the whole bucket.
    pub key: String,
}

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

impl Name {
    /// Parses `text`. Schemes may have any letter case.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::InvalidInput`] if `text` has a known scheme, but is not a valid URL of that kind.
    pub fn parse(text: impl AsRef<[u8]>) -> Result<Self, Error> {
        let bytes = text.as_ref();
        let text = String::from_utf8_lossy(bytes);
        let mut in_bucket = BUCKET_SCHEMES.iter().map(|it| strip_prefix(&text, it));
        let (name, expected) = if let Some(rest) = strip_prefix(&text, HUB_SCHEME) {
            let repository = Repository::parse(rest.trim_end_matches('/'));
            let expected = "hf://OWNER/NAME[@REVISION][/PATH]";
            (repository.map(Self::Repository), expected)
        } else if let Some(rest) = in_bucket.find_map(|rest| rest) {
            let object = ObjectName::parse(rest);
            (object.map(Self::Object), "s3://BUCKET[/KEY]")
        } else if strip_prefix(&text, IMAGE_SCHEME).is_some() {
            let expected = "oci://REGISTRY/NAME[:TAG]";
            (Some(Self::Image(text.to_string())), expected)
        } else {
            return Ok(Self::Key(bytes.to_vec()));
        };
        match name {
            Some(name) if text.as_bytes() == bytes => Ok(name),
            _ => {
                let text = format!("{text:?}: expected {expected}");
                Err(Error::new(ErrorKind::InvalidInput, text))
            }
        }
    }

    /// Returns the key or key prefix by which Redis clients know this. Models and images have none.
    pub fn key(&self) -> Option<Vec<u8>> {
        match self {
            Self::Key(key) => Some(key.clone()),
            Self::Object(object) => Some(object.to_string().into_bytes()),
            Self::Repository(_) | Self::Image(_) => None,
        }
    }

    /// Returns the bucket and key of a bucket's URL, or of a key that has the form `BUCKET[/KEY]`. The bucket need
    /// not exist.
    pub fn object(&self) -> Option<ObjectName> {
        match self {
            Self::Key(key) => ObjectName::parse(str::from_utf8(key).ok()?),
            Self::Object(object) => Some(object.clone()),
            Self::Repository(_) | Self::Image(_) => None,
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Key(key) => String::from_utf8_lossy(key).fmt(f),
            Self::Object(object) => write!(f, "s3://{object}"),
            Self::Repository(repository) => repository.fmt(f),
            Self::Image(url) => url.fmt(f),
        }
    }
}

impl ObjectName {
    fn parse(text: &str) -> Option<Self> {
        let (bucket, key) = text.split_once('/').unwrap_or((text, ""));
        let is_invalid =
            bucket.is_empty() || bucket.contains(':') || bucket.starts_with(['.', '~']);
        (!is_invalid).then(|| Self {
            bucket: bucket.to_owned(),
            key: key.to_owned(),
        })
    }

    /// Returns the prefix of a directory of this name: `BUCKET/` or `BUCKET/KEY/`.
    pub(super) fn to_directory(&self) -> String {
        format!("{}/", self.to_string().trim_end_matches('/'))
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.bucket, self.key)
    }
}

impl Repository {
    fn parse(text: &str) -> Option<Self> {
        let mut after_host = HUB_HOSTS.iter().map(|host| strip_prefix(text, host));
        let text = after_host.find_map(|rest| rest).unwrap_or(text);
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
        format!("{HUB_SCHEME}{name}@{revision}{separator}{}", self.path)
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
            ("hf://o/n@a%2Fb/c/d", Some("hf://o/n@a%2Fb/c/d")),
            ("hf://hf.co/o/n", Some("hf://o/n@main")),
            ("oci://a/b", None),
            ("s3:///a", None),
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
            let described = Name::parse(text).ok().and_then(|name| match name {
                Name::Repository(repository) => Some(repository.url_at(&repository.revision)),
                name => Some(name.object()?.to_directory()),
            });
            assert_eq!(described.as_deref(), expected, "{text}");
        }
        let request = Repository::parse("o/n@refs/pr/1/unet").unwrap();
        assert_eq!([request.revision, request.path], ["refs/pr/1", "unet"]);
    }

    #[test]
    fn only_known_schemes_are_not_keys() {
        for key in [&b""[..], b"a/b", b"https://a/b", b"s3:/a", b"a\xff"] {
            assert_eq!(Name::parse(key).unwrap(), Name::Key(key.to_vec()));
        }
        assert_eq!(Name::parse("S3://a").unwrap().key().unwrap(), b"a/");
        assert!(Name::parse(b"s3://a/\xff").is_err());
        assert_eq!(
            Name::parse("HF://o/n@main/").unwrap().to_string(),
            "hf://o/n"
        );
    }
}
