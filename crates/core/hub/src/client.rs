//! Finds the commit of a revision, and the files of a commit.

use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode, header::CONTENT_LENGTH};
use infinicache_web::headers::next_query;

use crate::{
    documents::{Entry, EntryKind, FileInfo, Revision, is_commit, is_hash},
    name::{Repository, TREE_QUERY, file_target},
    refusal::{ErrorCode, Refusal},
};

/// The maximum number of pages of a listing. The public hub has 1,000 entries in each.
const MAX_PAGES: usize = 2000;

/// A whole response.
#[derive(Debug)]
pub struct Response {
    /// The status.
    pub status: StatusCode,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: Bytes,
}

/// The way to a hub or to its mirror, with one caller's credentials.
pub trait Transport: Sync {
    /// The caller's error.
    type Error: Send;

    /// Sends a `GET` or `HEAD` for `target`, which is an encoded absolute path and a query, and retries it as the
    /// caller sees fit. It follows redirects, except one that has a [linked size](FileInfo::linked_size).
    fn send(
        &self,
        method: Method,
        target: &str,
    ) -> impl Future<Output = Result<Response, Self::Error>> + Send;

    /// Converts an error in a response.
    fn convert(&self, error: HubError) -> Self::Error;
}

/// The reason why a response cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum HubError {
    /// It is no success.
    #[error("{0}")]
    Refused(Refusal),
    /// It lacks this, so the server may be no hub.
    #[error("the hub did not send {0}")]
    Missing(&'static str),
    /// A listing does not end.
    #[error("the listing has more than {MAX_PAGES} pages: name a subdirectory")]
    TooLong,
}

/// Returns a successful response, or `None` if the revision has no such file or directory.
async fn find<T: Transport>(
    hub: &T,
    method: Method,
    target: &str,
) -> Result<Option<Response>, T::Error> {
    let response = hub.send(method, target).await?;
    let Response {
        status, headers, ..
    } = &response;
    if *status == StatusCode::OK
        || status.is_redirection() && FileInfo::linked_size(headers).is_some()
    {
        return Ok(Some(response));
    }
    match Refusal::of(*status, headers) {
        refusal if refusal.code == Some(ErrorCode::EntryNotFound) => Ok(None),
        refusal => Err(hub.convert(HubError::Refused(refusal))),
    }
}

async fn get_revision<T: Transport>(hub: &T, target: String) -> Result<Revision, T::Error> {
    let response = find(hub, Method::GET, &target).await?;
    let revision = response.and_then(|response| Revision::parse(response.body));
    revision.ok_or_else(|| hub.convert(HubError::Missing("the revision's commit")))
}

/// Describes the revision of `at`, with one request. Everyone may describe a gated repository.
///
/// # Errors
///
/// Like all requests, it fails if the transport does, or with a converted [`HubError`].
pub async fn revision<T: Transport>(hub: &T, at: &Repository) -> Result<Revision, T::Error> {
    get_revision(hub, at.api_target("revision", &[&at.revision])).await
}

/// Returns only the commit of `at`. The response is short, and a commit needs none.
pub async fn commit<T: Transport>(hub: &T, at: &Repository) -> Result<String, T::Error> {
    if is_commit(&at.revision) {
        return Ok(at.revision.clone());
    }
    let target = at.api_target("revision", &[&at.revision]) + "?expand=sha";
    Ok(get_revision(hub, target).await?.commit)
}

/// Passes each entry of `directory` to `visit`, in the hub's order. A directory that does not exist has none.
pub async fn list<T: Transport>(
    hub: &T,
    at: &Repository,
    commit: &str,
    directory: &str,
    is_recursive: bool,
    mut visit: impl FnMut(Entry) -> Result<(), T::Error>,
) -> Result<(), T::Error> {
    let tree = at.api_target("tree", &[commit, directory]);
    let mut query = TREE_QUERY.replace("true", &is_recursive.to_string());
    let damaged = || hub.convert(HubError::Missing("a valid listing"));
    for number in 0..MAX_PAGES {
        let Some(page) = find(hub, Method::GET, &format!("{tree}?{query}")).await? else {
            return if number == 0 { Ok(()) } else { Err(damaged()) };
        };
        for entry in Entry::parse_page(&page.body) {
            visit(entry.ok_or_else(damaged)?)?;
        }
        match next_query(&page.headers) {
            Some("") => return Err(damaged()),
            Some(next) => next.clone_into(&mut query),
            None => return Ok(()),
        }
    }
    Err(hub.convert(HubError::TooLong))
}

/// Describes the file `path`, or returns `None` if there is none. Unlike a listing, this proves access to it.
pub async fn describe<T: Transport>(
    hub: &T,
    at: &Repository,
    commit: &str,
    path: &str,
) -> Result<Option<Entry>, T::Error> {
    let Some(response) = find(hub, Method::HEAD, &file_target(at, commit, path)).await? else {
        return Ok(None);
    };
    let length = response.headers.get(CONTENT_LENGTH);
    let length = length.and_then(|length| length.to_str().ok()?.parse().ok());
    let file = FileInfo::parse(&response.headers, length, true);
    let (size, etag) = file
        .and_then(|file| Some((file.size?, file.etag)))
        .ok_or_else(|| hub.convert(HubError::Missing("the file's commit, ETag and size")))?;
    Ok(Some(Entry {
        path: path.to_owned(),
        kind: match etag.len() {
            64 => EntryKind::LargeFile,
            _ => EntryKind::SmallFile,
        },
        size,
        hash: is_hash(&etag).then_some(etag),
    }))
}

/// Passes the file `path`, or each file below that directory, to `visit`. It lists nothing else.
pub async fn files<T: Transport>(
    hub: &T,
    at: &Repository,
    revision: &Revision,
    path: &str,
    mut visit: impl FnMut(Entry) -> Result<(), T::Error>,
) -> Result<(), T::Error> {
    let commit = &revision.commit;
    // A hub cannot list a file.
    if path.is_empty() || !revision.names().any(|name| name == path) {
        let mut is_directory = path.is_empty();
        let visit_file = |entry: Entry| {
            is_directory = true;
            match entry.kind {
                EntryKind::Directory => Ok(()),
                _ => visit(entry),
            }
        };
        list(hub, at, commit, path, true, visit_file).await?;
        if is_directory || revision.file_count().is_some() {
            return Ok(());
        }
    }
    describe(hub, at, commit, path).await?.map_or(Ok(()), visit)
}
