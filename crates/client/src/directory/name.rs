//! Parses the name of a key, an object, a model or an image.

use std::fmt;

pub use infinicache_hub::Repository;
pub(super) use infinicache_hub::is_relative_path;

use crate::error::{Error, ErrorKind};

const HUB_SCHEME: &str = "hf://";
const IMAGE_SCHEME: &str = "oci://";
const BUCKET_SCHEMES: [&str; 2] = ["infinicache://", "s3://"];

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

fn strip_prefix<'a>(text: &'a str, scheme: &str) -> Option<&'a str> {
    let (start, rest) = text.split_at_checked(scheme.len())?;
    start.eq_ignore_ascii_case(scheme).then_some(rest)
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
