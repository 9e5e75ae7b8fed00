//! The paths of a registry that the mirror caches, and the repositories of other paths.

use crate::{digest::Digest, path};

/// The maximum length of a repository's name.
const MAX_NAME_LEN: usize = 255;

/// Something in a repository.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Resource {
    Tag(String),
    Manifest(Digest),
    Blob(Digest),
    Tags,
    Referrers(Digest),
}

/// Returns the name and the resource in a path below `/v2/`. The name is not checked yet, because
/// it may start with a registry's.
pub(crate) fn parse(path: &str) -> Option<(String, Resource)> {
    let segments = path::segments(path.strip_prefix("/v2")?)?;
    let [name @ .., kind, reference] = &segments[..] else {
        return None;
    };
    let resource = match (&**kind, Digest::parse(reference)) {
        ("manifests", Some(digest)) => Resource::Manifest(digest),
        ("manifests", None) if is_tag(reference) => Resource::Tag(reference.clone()),
        ("blobs", Some(digest)) => Resource::Blob(digest),
        ("referrers", Some(digest)) => Resource::Referrers(digest),
        ("tags", None) if reference == "list" => Resource::Tags,
        _ => return None,
    };
    Some((name.join("/"), resource))
}

/// Splits a path that is not cached, without `/v2/`, into a name and the rest. The name is empty
/// if the path is about the whole registry, and is not checked.
pub(crate) fn split_name(path: &str) -> (&str, &str) {
    if path.starts_with('_') {
        return ("", path);
    }
    // Extensions start with an underscore, which no part of a name does.
    let markers = ["/manifests/", "/blobs/", "/tags/", "/referrers/"];
    let last = markers.iter().filter_map(|it| path.rfind(it)).max();
    let end = last.into_iter().chain(path.find("/_")).min();
    end.map_or(("", path), |it| (&path[..it], &path[it + 1..]))
}

pub(crate) fn is_tag(text: &str) -> bool {
    let is_allowed = |it: u8| it.is_ascii_alphanumeric() || b"._-".contains(&it);
    (1..=128).contains(&text.len()) && !text.starts_with(['.', '-']) && text.bytes().all(is_allowed)
}

/// Returns whether `name` is that of a repository.
pub(crate) fn is_name(name: &str) -> bool {
    let is_plain = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit();
    let is_component = |part: &str| {
        let is_allowed = |it| is_plain(it) || "._-".contains(it);
        part.starts_with(is_plain) && part.ends_with(is_plain) && part.chars().all(is_allowed)
    };
    name.len() <= MAX_NAME_LEN && name.split('/').all(is_component)
}

impl Resource {
    /// Returns its path in the repository `name`.
    pub(crate) fn path(&self, name: &str) -> String {
        let (kind, reference) = match self {
            Self::Tag(tag) => ("manifests", tag.clone()),
            Self::Manifest(digest) => ("manifests", digest.to_text()),
            Self::Blob(digest) => ("blobs", digest.to_text()),
            Self::Tags => ("tags", "list".into()),
            Self::Referrers(digest) => ("referrers", digest.to_text()),
        };
        format!("/v2/{name}/{kind}/{reference}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_end_at_the_last_known_word() {
        for (path, name) in [
            ("_catalog", ""),
            ("a/b", ""),
            ("a/b/_oci/ext/discover", "a/b"),
            ("a/manifests/_tag", "a"),
            ("a/blobs/b/manifests/md5:0", "a/blobs/b"),
            ("a/blobs/uploads/1", "a"),
        ] {
            assert_eq!(split_name(path).0, name, "{path}");
        }
    }

    #[test]
    fn only_pulls_from_valid_names_are_served() {
        let digest = format!("sha256:{}", "0".repeat(64));
        let served = |path: &str| {
            parse(path)
                .filter(|it| is_name(&it.0))
                .map(|it| it.1.path(&it.0))
        };
        for path in [
            "/v2/a/manifests/v1.0_B".into(),
            "/v2/a/manifests/blobs/manifests/x".into(),
            "/v2/a/b/tags/list".into(),
            format!("/v2/a/b-c/blobs/{digest}"),
            format!("/v2/a/manifests/{digest}"),
        ] {
            assert_eq!(served(&path), Some(path));
        }
        for path in [
            "/v2/_catalog",
            "/v2/manifests/x",
            "/v2/A/manifests/x",
            "/v2/a/../b/manifests/x",
            "/v2/a%3Fb/manifests/x",
            "/v2/a/manifests/.x",
            "/v2/a/blobs/uploads",
            "/v2/a/blobs/sha256:00",
            "/v2a/b/manifests/x",
        ] {
            assert_eq!(served(path), None, "{path}");
        }
    }
}
