//! Parses the responses of a hub.

use hyper::{HeaderMap, StatusCode};

use crate::{body::head::Head, error::OriginError, json::Json, kind::Kind, listing::ListedObject};

/// The header with the size of a file, in a redirect to a download host.
pub(super) const LINKED_SIZE: &str = "x-linked-size";

/// One version of a file.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct ResolvedFile {
    /// A commit that has this version.
    pub(super) commit: String,
    /// The hash of its content, in quotes.
    pub(super) etag: String,
    pub(super) size: Option<u64>,
}

impl ResolvedFile {
    /// Parses the response to a `HEAD`, which is a redirect for a large file.
    pub(super) fn parse(status: StatusCode, headers: &HeaderMap) -> Result<Self, OriginError> {
        let header = |name: &str| headers.get(name)?.to_str().ok();
        let own = Head::parse(status, headers, Kind::Hub)?.info;
        let own = Some(&own).filter(|_| status.is_success());
        let hash = header("x-linked-etag").or_else(|| own?.etag.as_deref());
        let etag = hash.and_then(|it| etag_of(it.trim_start_matches("W/").trim_matches('"')));
        let commit = header("x-repo-commit").filter(|it| is_hash(it));
        let size = header(LINKED_SIZE).and_then(|it| it.parse().ok());
        Ok(Self {
            commit: commit.ok_or_else(|| missing("the file's commit"))?.into(),
            etag: etag.ok_or_else(|| missing("the file's hash"))?,
            size: size.or_else(|| own?.size),
        })
    }
}

/// Fails if a response refuses the whole repository or revision, which must not look like a miss.
pub(super) fn check_access(status: StatusCode, headers: &HeaderMap) -> Result<(), OriginError> {
    let code = headers.get("x-error-code").and_then(|it| it.to_str().ok());
    Err(OriginError::config(match (status.as_u16(), code) {
        (401 | 403, Some("GatedRepo")) => {
            "the hub's repository is gated: set origin-token-file to a token that may read it"
        }
        (404, Some("RevisionNotFound")) => "the hub's repository has no such revision",
        (401, _) | (404, Some("RepoNotFound")) => {
            "the hub has no such repository, or requires a valid token in origin-token-file"
        }
        _ => return Ok(()),
    }))
}

/// Returns the commit in the description of a revision.
pub(super) fn parse_commit(body: &[u8]) -> Result<String, OriginError> {
    let commit = Json::parse(body).unwrap_or_default().get("sha").string();
    commit
        .filter(|text| is_hash(text))
        .ok_or_else(|| missing("the revision's commit"))
}

/// Returns the entries in a page of a listing, one at a time so that the caller can limit them. The
/// keys of directories end with `/`.
pub(super) fn parse_entries(
    body: &[u8],
) -> impl Iterator<Item = Result<ListedObject, OriginError>> {
    let page = Json::parse(body).unwrap_or_default();
    let damage = (!page.is_array()).then_some(None);
    let entries = page.items().map(parse_entry).chain(damage);
    entries.map(|entry| entry.ok_or_else(|| missing("a valid listing")))
}

fn parse_entry(entry: Json<'_>) -> Option<ListedObject> {
    let path = entry.get("path").string()?;
    let (key, size) = match &*entry.get("type").string()? {
        "directory" => ([&path, "/"].concat(), 0),
        _ => (path, entry.get("size").as_u64()?),
    };
    // The `oid` of a large file is that of its pointer. A gated repository masks the other.
    let hash = entry.get("lfs").get("oid").string();
    let hash = hash.or_else(|| entry.get("oid").string());
    Some(ListedObject {
        key,
        size,
        etag: hash.as_deref().and_then(etag_of),
        last_modified: None,
        storage_class: None,
    })
}

/// Returns whether `text` is a SHA-1 or a SHA-256.
pub(super) fn is_hash(text: &str) -> bool {
    matches!(text.len(), 40 | 64) && text.bytes().all(|it| it.is_ascii_hexdigit())
}

fn etag_of(hash: &str) -> Option<String> {
    is_hash(hash).then(|| format!("\"{hash}\""))
}

/// Returns the error for a response that lacks `what`.
pub(super) fn missing(what: &str) -> OriginError {
    OriginError::InvalidResponse(format!(
        "the hub did not send {what}: check origin-endpoint"
    ))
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
    let file = ResolvedFile::parse(StatusCode::OK, &headers).ok();
    let (commit, etag) = file.map(|it| (it.commit, it.etag)).unzip();
    let name = crate::hub::name::HubName::parse(&text);
    let name = name.map(|it| format!("{}/{}", it.repository, it.revision));
    for path in [commit, parse_commit(bytes).ok(), name]
        .into_iter()
        .flatten()
    {
        let url = url::Url::parse(&format!("http://hub/{path}")).unwrap();
        assert_eq!(url.path(), format!("/{path}"));
    }
    crate::json::check_against_tree(bytes);
    let listed = parse_entries(bytes).flatten();
    for etag in listed.filter_map(|entry| entry.etag).chain(etag) {
        assert!(etag.bytes().all(|it| it.is_ascii_graphic()));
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
                parse_entries(body.as_bytes()).any(|entry| entry.is_err()),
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
