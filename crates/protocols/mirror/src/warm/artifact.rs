//! The names of models, data sets and images on the command line.

use std::{fmt, str::FromStr};

use infinicache_host::text::unquote;
use infinicache_hub::Repository;

use crate::{
    digest::Digest,
    registry::route::{self, Resource},
};

/// A model, a data set or an image:
///
/// - `hf://[datasets/]OWNER/NAME[@REVISION][/PATH]`
/// - `oci://[REGISTRY/]NAME[:TAG|@DIGEST]`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Artifact {
    text: String,
    pub(super) kind: Kind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// In its path, `*` stands for any text.
    Repository(Repository),
    Image {
        registry: Option<String>,
        name: String,
        manifest: Resource,
    },
}

/// The error for an invalid [`Artifact`].
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "expected hf://[datasets/]OWNER/NAME[@REVISION][/PATH] or oci://[REGISTRY/]NAME[:TAG|@DIGEST]"
)]
pub struct InvalidArtifact;

impl Artifact {
    /// Returns whether `text` is meant to be an artifact, valid or not.
    pub fn has_scheme(text: &str) -> bool {
        split_scheme(text).is_some_and(|it| matches!(&*it.0, "hf" | "oci"))
    }
}

/// Returns the scheme in lower case, and the rest without slashes at its ends.
fn split_scheme(text: &str) -> Option<(String, &str)> {
    let (scheme, rest) = unquote(text).split_once("://")?;
    Some((scheme.to_ascii_lowercase(), rest.trim_matches('/')))
}

fn parse_image(text: &str) -> Option<Kind> {
    let (registry, text) = match text.split_once('/') {
        Some((first, rest))
            if first.contains(['.', ':']) || first.eq_ignore_ascii_case("localhost") =>
        {
            (Some(first.to_ascii_lowercase()), rest)
        }
        _ => (None, text),
    };
    let (text, digest) = text
        .split_once('@')
        .map_or((text, None), |it| (it.0, Some(it.1)));
    let (name, tag) = text.split_once(':').unwrap_or((text, "latest"));
    let manifest = match digest {
        Some(digest) => Resource::Manifest(Digest::parse(&digest.to_ascii_lowercase())?),
        None => Resource::Tag(tag.into()),
    };
    let registry = registry.map(|it| match &*it {
        "index.docker.io" => "docker.io".to_owned(),
        _ => it,
    });
    (route::is_name(name) && route::is_tag(tag)).then(|| Kind::Image {
        registry,
        name: name.into(),
        manifest,
    })
}

impl FromStr for Artifact {
    type Err = InvalidArtifact;

    fn from_str(text: &str) -> Result<Self, InvalidArtifact> {
        let (scheme, rest) = split_scheme(text).ok_or(InvalidArtifact)?;
        let kind = match &*scheme {
            "hf" => Repository::parse(rest).map(Kind::Repository),
            "oci" => parse_image(rest),
            _ => None,
        };
        Ok(Self {
            text: unquote(text).into(),
            kind: kind.ok_or(InvalidArtifact)?,
        })
    }
}

impl fmt::Display for Artifact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text.escape_debug().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn artifacts_name_a_revision_or_a_manifest() {
        let describe = |text: &str| {
            Some(match text.parse::<Artifact>().ok()?.kind {
                Kind::Repository(at) => {
                    format!("{} {} {} {}", at.kind, at.id, at.revision, at.path)
                }
                Kind::Image {
                    registry,
                    name,
                    manifest,
                } => {
                    format!("{} {}", manifest.path(&name), registry.unwrap_or_default())
                }
            })
        };
        for (text, expected) in [
            ("hf://gpt2", Some("models gpt2 main ")),
            ("hf://gpt2@v1/a/b", Some("models gpt2 v1 a/b")),
            ("hf://o/n/a@b/", Some("models o/n main a@b")),
            (
                "hf://datasets/o/n@refs/pr/1/a",
                Some("datasets o/n refs/pr/1 a"),
            ),
            ("oci://a/b", Some("/v2/a/b/manifests/latest ")),
            (
                "oci://127.0.0.1:5000/a:v1",
                Some("/v2/a/manifests/v1 127.0.0.1:5000"),
            ),
            (
                "\u{feff}\"HF://Datasets/O/n/\"\r\n",
                Some("datasets O/n main "),
            ),
            ("hf://hf.co/o/n", Some("models o/n main ")),
            (
                " 'Oci://Index.Docker.io/a:V1/'",
                Some("/v2/a/manifests/V1 docker.io"),
            ),
            ("hf://", None),
            ("hf://o/n@", None),
            ("hf://../n", None),
            ("oci://r.example/A", None),
            ("oci://a@sha256:00", None),
        ] {
            assert_eq!(describe(text).as_deref(), expected, "{text}");
        }
    }
}
