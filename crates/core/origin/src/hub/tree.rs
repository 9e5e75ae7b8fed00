//! Lists a repository.
//!
//! A hub neither sorts like S3 nor starts after a key, so a directory is read completely. That of a
//! commit never changes, and is kept for the client's next pages.

use std::{collections::VecDeque, sync::Arc};

use hyper::{StatusCode, header::LINK};
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use url::Url;

use super::documents::{check_access, is_hash, missing, parse_commit, parse_entries};
use crate::{
    client::{Attempts, Client, Reply},
    error::OriginError,
    headers::next_link,
    listing::{ListQuery, ListedObject, MAX_OBJECTS, ObjectPage, PageBuilder},
    object::Priority,
    source::Request,
    template::{Naming, WebLocation, parse_url},
    web::WebServer,
};

/// The maximum size of a response in bytes.
const MAX_DOCUMENT_BYTES: usize = 16 << 20;

/// The maximum number of the hub's pages for one directory.
const MAX_PAGES: usize = 2000;

/// The maximum number of directories that are kept.
const MAX_KEPT: usize = 64;

/// The sorted entries of a directory, which concurrent listings read once.
type Entries = Arc<OnceCell<Vec<ListedObject>>>;

/// The directories of one revision.
pub(crate) struct HubTree {
    server: Arc<WebServer>,
    revision: String,
    revision_url: Url,
    /// Its objects are called `COMMIT/DIRECTORY`.
    trees: WebLocation,
    /// The directories by the URL of their first page, oldest first.
    kept: Mutex<VecDeque<(Url, Entries)>>,
}

impl HubTree {
    /// Creates the listing of the repository whose API is at the URL `api`.
    pub(super) fn new(
        server: Arc<WebServer>,
        api: &str,
        revision: &str,
    ) -> Result<Self, OriginError> {
        Ok(Self {
            server,
            revision: revision.to_owned(),
            revision_url: parse_url(&format!("{api}/revision/{revision}?expand=sha"))?,
            trees: WebLocation::below(&format!("{api}/tree"))?,
            kept: Mutex::default(),
        })
    }

    /// Returns a page of the revision's current commit.
    pub(crate) async fn page(
        &self,
        client: &Client,
        naming: &Naming,
        query: ListQuery,
    ) -> Result<ObjectPage, OriginError> {
        let mut path = self.commit(client).await?;
        if let Some((directory, _)) = query.prefix.rsplit_once('/') {
            path.extend(["/", directory]);
        }
        let mut url = self.trees.url(&path)?;
        let is_recursive = query.delimiter != "/";
        url.set_query(Some(&format!("recursive={is_recursive}&expand=false")));
        let entries = self.entries(&url);
        let entries = entries.get_or_try_init(|| self.read(client, url)).await?;
        let mut page = PageBuilder::new(query);
        for entry in entries {
            if page.is_complete() {
                break;
            } else if !page.wants(&entry.key) {
                continue;
            }
            if naming.is_valid(&entry.key) {
                page.add(entry.clone());
            } else if naming.is_valid_start(&entry.key) {
                page.add_prefix(&entry.key);
            }
        }
        Ok(page.finish())
    }

    async fn commit(&self, client: &Client) -> Result<String, OriginError> {
        if is_hash(&self.revision) {
            return Ok(self.revision.clone());
        }
        let (_, body) = self.get(client, &self.revision_url).await?;
        parse_commit(&body)
    }

    /// Returns the place for the entries at `url`. A new one may displace the oldest.
    fn entries(&self, url: &Url) -> Entries {
        let mut kept = self.kept.lock();
        if let Some((_, entries)) = kept.iter().find(|it| it.0 == *url) {
            return entries.clone();
        }
        let length = |it: &(Url, Entries)| it.1.get().map_or(0, Vec::len);
        while kept.len() >= MAX_KEPT || kept.iter().map(length).sum::<usize>() > MAX_OBJECTS {
            kept.pop_front();
        }
        let entries = Entries::default();
        kept.push_back((url.clone(), entries.clone()));
        entries
    }

    async fn read(&self, client: &Client, mut url: Url) -> Result<Vec<ListedObject>, OriginError> {
        let mut entries = Vec::new();
        for _ in 0..MAX_PAGES {
            let (reply, body) = self.get(client, &url).await?;
            let code = reply.headers.get("x-error-code");
            if entries.is_empty() && code.is_some_and(|it| it == "EntryNotFound") {
                return Ok(entries);
            }
            entries.extend(parse_entries(&body)?);
            if entries.len() > MAX_OBJECTS {
                break;
            }
            let mut links = reply.headers.get_all(LINK).into_iter();
            let Some(next) = links.find_map(|it| next_link(it.to_str().ok()?)) else {
                entries.sort_by(|a, b| a.key.cmp(&b.key));
                return Ok(entries);
            };
            // Only the cursor is used: a hub behind a proxy may not know its own address.
            let (_, query) = next.split_once('?').ok_or_else(|| missing("a cursor"))?;
            url.set_query(Some(query));
        }
        Err(OriginError::InvalidResponse(format!(
            "the directory has more than {MAX_OBJECTS} entries or {MAX_PAGES} pages: list a subdirectory"
        )))
    }

    /// Returns a response with the status 200 or 404, and its body.
    async fn get(&self, client: &Client, url: &Url) -> Result<(Reply, Vec<u8>), OriginError> {
        let request = Request::default();
        let send = || async { Ok(self.server.fetch(url.clone(), &request, None).await?.0) };
        let mut attempts = Attempts::new(Priority::Metadata);
        loop {
            let mut reply = client.retry(&send, &mut attempts).await?;
            check_access(reply.status, &reply.headers)?;
            if !matches!(reply.status, StatusCode::OK | StatusCode::NOT_FOUND) {
                return Err(OriginError::from_status(reply.status));
            }
            let error = match reply.read_to_end(MAX_DOCUMENT_BYTES).await {
                Err(error) if error.is_transient() => error,
                body => return Ok((reply, body?)),
            };
            drop(reply);
            client.back_off(error, &mut attempts).await?;
        }
    }
}
