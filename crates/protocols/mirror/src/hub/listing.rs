//! Answers requests about a commit from its stored listing, while the hub cannot be asked.
//!
//! A listing is no permission: everyone can list a gated repository. So this only ever tells that a
//! file is absent, never that it may be read.

use std::collections::BTreeSet;

use http::HeaderValue;
use serde_json::{Value, json};
use url::form_urlencoded;

use super::route::{Operation, Route, is_commit};
use crate::{
    request::{MetadataRequest, Stored},
    response::{MAX_BODY_BYTES, MetadataResponse},
};

/// The query with which `warm` and `snapshot_download` list a commit.
const QUERY: &str = "recursive=true&expand=false";

/// The maximum number of pages of a listing.
const MAX_PAGES: usize = 1000;

/// A description that names more files than this may have left some out.
const MAX_SIBLINGS: usize = 10_000;

/// A request for a hub's API, or for the metadata of a file.
pub(super) struct Request<'a> {
    pub(super) route: &'a Route,
    pub(super) query: &'a str,
    /// The type and the bytes of its body.
    pub(super) form: Option<(&'a HeaderValue, &'a [u8])>,
}

/// Creates the request for a route and a query.
type NewRequest<Q> = fn(Route, Option<&str>) -> Q;

/// Returns the response that the hub would give, if what is stored implies it.
pub(super) async fn derive<Q: MetadataRequest>(
    request: Request<'_>,
    stored: &Stored<'_>,
    new_request: NewRequest<Q>,
) -> Option<MetadataResponse> {
    let Request { route, query, form } = request;
    if route.operation == Operation::AuthCheck {
        let info = new_request(route.at("main").with(Operation::Info, ""), None);
        let info = stored
            .latest(&info)
            .await
            .filter(|it| it.is_public && is_open(it))?;
        return Some(MetadataResponse {
            status: 200,
            body: "OK".into(),
            at_ms: info.at_ms,
            ..MetadataResponse::default()
        });
    }
    let commit = route.revision.as_deref().filter(|it| is_commit(it))?;
    let parameter = |name: &str| {
        let mut pairs = form_urlencoded::parse(query.as_bytes());
        pairs
            .find(|it| it.0 == name)
            .map(|it| it.1.to_ascii_lowercase())
    };
    let is_set = |name| matches!(parameter(name).as_deref(), Some("true" | "1"));
    let info = new_request(route.with(Operation::Info, ""), None);
    let (info, listing) = (
        stored.get(&info).await,
        Listing::load(route, stored, new_request).await,
    );
    let info = info.filter(|it| it.status == 200);
    let times = [
        info.as_ref().map(|it| it.at_ms),
        listing.as_ref().map(|it| it.at_ms),
    ];
    let at_ms = times.into_iter().flatten().min()?;
    let description = info.and_then(|it| serde_json::from_slice::<Value>(&it.body).ok());

    let file = route.file();
    let paths = match &listing {
        Some(listing) => Some(Vec::from_iter(listing.entries.iter().map(path_of))),
        None => description.as_ref().and_then(siblings),
    };
    let is_absent = |is_match: &dyn Fn(&str) -> bool| {
        paths
            .as_ref()
            .is_some_and(|it| !it.iter().any(|it| is_match(it)))
    };
    let (status, document) = match route.operation {
        Operation::File if is_absent(&|it| it == file) => {
            (404, json!({ "error": "Entry not found" }))
        }
        Operation::Tree
            if !file.is_empty() && is_absent(&|it| it == file || below(it, &file).is_some()) =>
        {
            (404, json!({ "error": "Entry not found" }))
        }
        // Only the hub understands its cursors.
        Operation::Tree if parameter("cursor").is_none() => {
            (200, listing?.tree(&file, is_set("recursive"))?)
        }
        Operation::PathsInfo => (200, listing?.paths_info(&wanted_paths(form?)?)),
        Operation::Info if is_set("blobs") => (200, listing?.with_sizes(description?)?),
        Operation::Info => (200, description?),
        _ => return None,
    };
    let mut headers = vec![
        ("content-type", "application/json"),
        ("x-repo-commit", commit),
    ];
    if status == 404 {
        headers.extend([
            ("x-error-code", "EntryNotFound"),
            ("x-error-message", "Entry not found"),
        ]);
    }
    Some(MetadataResponse {
        status,
        headers: headers
            .into_iter()
            .map(|it| (it.0.into(), it.1.into()))
            .collect(),
        body: document.to_string().into(),
        at_ms,
        ..MetadataResponse::default()
    })
}

/// Returns whether the description of a repository says that everyone may read all of it.
pub(super) fn is_open(info: &MetadataResponse) -> bool {
    let description: Value = serde_json::from_slice(&info.body).unwrap_or_default();
    info.status == 200
        && description["private"] == false
        && description["gated"] == false
        && description["disabled"] != true
}

fn siblings(description: &Value) -> Option<Vec<&str>> {
    let files = description["siblings"]
        .as_array()
        .filter(|it| (1..MAX_SIBLINGS).contains(&it.len()))?;
    files.iter().map(|it| it["rfilename"].as_str()).collect()
}

fn path_of(entry: &Value) -> &str {
    entry["path"].as_str().unwrap_or_default()
}

/// Returns the part of `path` below `directory`, which is empty for the root.
fn below<'a>(path: &'a str, directory: &str) -> Option<&'a str> {
    if directory.is_empty() {
        return Some(path);
    }
    path.strip_prefix(directory)?.strip_prefix('/')
}

/// Returns the paths in the body of a `paths-info` request.
fn wanted_paths((content_type, body): (&HeaderValue, &[u8])) -> Option<BTreeSet<String>> {
    if !content_type.to_str().ok()?.contains("json") {
        let pairs = form_urlencoded::parse(body).filter(|it| it.0 == "paths");
        return Some(pairs.map(|it| it.1.into_owned()).collect());
    }
    match serde_json::from_slice::<Value>(body).ok()?.get("paths")? {
        Value::Array(paths) => paths.iter().map(|it| it.as_str().map(Into::into)).collect(),
        path => Some([path.as_str()?.into()].into()),
    }
}

/// All files and directories of a commit.
struct Listing {
    entries: Vec<Value>,
    /// The time of its oldest page, in Unix milliseconds.
    at_ms: u64,
}

impl Listing {
    /// Returns `None` unless all pages are stored.
    async fn load<Q: MetadataRequest>(
        route: &Route,
        stored: &Stored<'_>,
        new_request: NewRequest<Q>,
    ) -> Option<Self> {
        let tree = route.with(Operation::Tree, "");
        let mut next_page = new_request(tree.clone(), Some(QUERY));
        let (mut listing, mut bytes) = (
            Self {
                entries: Vec::new(),
                at_ms: u64::MAX,
            },
            0,
        );
        for _ in 0..MAX_PAGES {
            let page = stored.get(&next_page).await.filter(|it| it.status == 200)?;
            bytes += page.body.len();
            if bytes > MAX_BODY_BYTES {
                break;
            }
            listing
                .entries
                .extend(serde_json::from_slice::<Vec<Value>>(&page.body).ok()?);
            listing.at_ms = listing.at_ms.min(page.at_ms);
            let Some(next) = &page.next else {
                return Some(listing);
            };
            next_page = new_request(tree.clone(), Some(next.split_once('?')?.1));
        }
        None
    }

    /// Returns the entries of a directory in one page, or `None` if it is a file.
    fn tree(self, directory: &str, is_recursive: bool) -> Option<Value> {
        let is_listed = |it: &Value| {
            below(path_of(it), directory).is_some_and(|it| is_recursive || !it.contains('/'))
        };
        let entries = Vec::from_iter(self.entries.into_iter().filter(is_listed));
        (directory.is_empty() || !entries.is_empty()).then(|| entries.into())
    }

    fn paths_info(self, paths: &BTreeSet<String>) -> Value {
        self.entries
            .into_iter()
            .filter(|it| paths.contains(path_of(it)))
            .collect()
    }

    /// Returns `description` with the size and the hashes of each file.
    fn with_sizes(self, mut description: Value) -> Option<Value> {
        let files = self.entries.iter().filter(|it| it["type"] == "file").map(|entry| {
            let mut file = json!({ "rfilename": entry["path"], "blobId": entry["oid"], "size": entry["size"] });
            if let Some(lfs) = entry.get("lfs") {
                file["lfs"] = json!({ "sha256": lfs["oid"], "size": lfs["size"], "pointerSize": lfs["pointerSize"] });
            }
            file
        });
        description
            .as_object_mut()?
            .insert("siblings".into(), files.collect());
        Some(description)
    }
}
