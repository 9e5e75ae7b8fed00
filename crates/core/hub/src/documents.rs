//! Parses the responses of a hub.

use bytes::Bytes;
use http::HeaderMap;
use infinicache_web::json::Json;

/// The maximum length of an ETag, which clients use as a file name.
const MAX_ETAG_LEN: usize = 196;

/// The maximum length of a file's name, which triples when it is encoded. No URL can be longer.
const MAX_NAME_BYTES: usize = 64 << 10;

/// A description that names this many files may have left some out.
const MAX_NAMES: usize = 10_000;

/// Returns whether `text` is a SHA-1 or a SHA-256.
pub fn is_hash(text: &str) -> bool {
    matches!(text.len(), 40 | 64) && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns whether `revision` names a commit in the form that the hub does, and so never changes.
pub fn is_commit(revision: &str) -> bool {
    is_hash(revision) && !revision.bytes().any(|byte| byte.is_ascii_uppercase())
}

/// The description of a repository at one revision.
#[derive(Debug)]
pub struct Revision {
    /// The commit that the revision names.
    pub commit: String,
    document: Bytes,
}

impl Revision {
    /// Returns `None` unless `document` names a commit.
    pub fn parse(document: Bytes) -> Option<Self> {
        let commit = Json::parse(&document)?.get("sha").string();
        let commit = commit.filter(|sha| is_commit(sha))?;
        Some(Self { commit, document })
    }

    /// Returns the paths of the files that it names.
    pub fn names(&self) -> impl Iterator<Item = String> {
        let document = Json::parse(&self.document).unwrap_or_default();
        let files = document.get("siblings").items();
        files.filter_map(|file| file.get("rfilename").string())
    }

    /// Returns the number of the commit's files, if [`Self::names`] is known to have all of them.
    pub fn file_count(&self) -> Option<usize> {
        Some(self.names().take(MAX_NAMES).count()).filter(|count| (1..MAX_NAMES).contains(count))
    }
}

/// One version of a file, as the response to a `HEAD` describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileInfo {
    /// A commit that has this version.
    pub commit: String,
    /// Its ETag without quotes, which is the hash in its [`Entry`].
    pub etag: String,
    /// Its size, if the response states that.
    pub size: Option<u64>,
}

impl FileInfo {
    /// Returns the size that a redirect states. Such a redirect describes a large file, and need not be followed. It
    /// leads to a signed link, which also serves a `GET` of any range.
    pub fn linked_size(headers: &HeaderMap) -> Option<u64> {
        headers.get("x-linked-size")?.to_str().ok()?.parse().ok()
    }

    /// Returns the file's ETag that a redirect states, without quotes.
    pub fn linked_etag(headers: &HeaderMap) -> Option<&str> {
        bare_etag(headers.get("x-linked-etag")?.to_str().ok()?)
    }

    /// Returns `None` unless the response states a commit and an ETag. `own_size` is the size of its body, if that is
    /// the file. `is_from_hub` must be false if a download host has responded, whose ETags are other hashes.
    pub fn parse(headers: &HeaderMap, own_size: Option<u64>, is_from_hub: bool) -> Option<Self> {
        let header = |name: &str| headers.get(name)?.to_str().ok();
        let own_etag = || bare_etag(header("etag").filter(|_| is_from_hub)?);
        let commit = header("x-repo-commit").filter(|commit| is_commit(commit))?;
        Some(Self {
            commit: commit.to_owned(),
            etag: Self::linked_etag(headers).or_else(own_etag)?.to_owned(),
            size: Self::linked_size(headers).or(own_size),
        })
    }
}

fn bare_etag(header: &str) -> Option<&str> {
    let etag = header.trim_start_matches("W/").trim_matches('"');
    (1..=MAX_ETAG_LEN).contains(&etag.len()).then_some(etag)
}

/// A file or directory in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The path within the repository.
    pub path: String,
    /// Whether it is a directory, and where a file is stored.
    pub kind: EntryKind,
    /// The size in bytes, which is 0 for a directory.
    pub size: u64,
    /// The hash of its content. A gated repository hides those of large files from callers without access.
    pub hash: Option<String>,
}

/// The kinds of entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// A directory.
    Directory,
    /// A file in Git, whose hash is the ID of its blob.
    SmallFile,
    /// A file in Git LFS or Xet, whose hash is its SHA-256.
    LargeFile,
}

impl Entry {
    /// Returns the entries in a page of a listing, one at a time so that the caller can limit them. `None` stands for
    /// a damaged one.
    pub fn parse_page(page: &[u8]) -> impl Iterator<Item = Option<Self>> {
        let page = Json::parse(page).unwrap_or_default();
        let damage = (!page.is_array()).then_some(None);
        page.items().map(Self::parse).chain(damage)
    }

    fn parse(entry: Json<'_>) -> Option<Self> {
        let path = entry.get("path").string();
        let large = entry.get("lfs");
        // The `oid` of a large file is that of its pointer.
        let (kind, hash, size) = match &*entry.get("type").string()? {
            "directory" => (EntryKind::Directory, entry, 0),
            _ if large.is_null() => (EntryKind::SmallFile, entry, entry.get("size").as_u64()?),
            _ => (EntryKind::LargeFile, large, entry.get("size").as_u64()?),
        };
        Some(Self {
            path: path.filter(|path| path.len() <= MAX_NAME_BYTES)?,
            kind,
            size,
            hash: hash.get("oid").string().filter(|oid| is_hash(oid)),
        })
    }
}

/// Parses `bytes` as a name and as each kind of response, and checks what callers rely on.
///
/// # Panics
///
/// If a result could change the path of a URL, or is not valid in a header.
#[cfg(any(test, fuzzing))]
#[cfg_attr(not(fuzzing), allow(unreachable_pub))]
pub fn check_hub_input(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let header = |line: &str| {
        let (name, value) = line.split_once(": ")?;
        Some((name.parse().ok()?, value.parse().ok()?))
    };
    let headers = HeaderMap::from_iter(text.lines().take(100).filter_map(header));
    let file = FileInfo::parse(&headers, None, true);
    let (commit, etag) = file.map(|file| (file.commit, file.etag)).unzip();
    let revision = Revision::parse(Bytes::copy_from_slice(bytes)).map(|revision| revision.commit);
    let name = crate::name::Repository::parse(&text);
    let target = name.map(|at| crate::name::file_target(&at, &at.revision, &at.path));
    for path in [commit, revision, target].into_iter().flatten() {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~%/".contains(&byte);
        assert!(path.bytes().all(is_plain));
        assert!(path.split('/').all(|part| !matches!(part, "." | "..")));
    }
    let listed = Entry::parse_page(bytes).flatten();
    for etag in listed.filter_map(|entry| entry.hash).chain(etag) {
        assert!(http::HeaderValue::try_from(etag).is_ok());
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    #[test]
    fn damaged_listing_is_an_error_and_not_a_shorter_one() {
        for body in ["<html>", "{}", "[1]", r#"[{"type":"file","path":"a"}]"#] {
            assert!(
                Entry::parse_page(body.as_bytes()).any(|entry| entry.is_none()),
                "{body}"
            );
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn names_and_hashes_are_safe_in_requests(
            name in "[a.]{1,2}/[a.?]{1,2}(@(\\.|/|%2e|%2f|[?#a é\\\\]){0,3})?",
            hash in "a{37}[a/.? é]{2,3}",
        ) {
            for text in [
                name,
                format!(r#"{{"sha":"{hash}"}}"#),
                format!(r#"[{{"type":"file","path":"a","size":1,"oid":"{hash}"}}]"#),
                format!("x-repo-commit: {hash}\netag: \"{hash}\""),
            ] {
                check_hub_input(text.as_bytes());
            }
        }
    }
}
