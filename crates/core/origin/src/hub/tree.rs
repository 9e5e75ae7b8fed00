//! Lists a repository.
//!
//! A hub neither sorts like S3 nor starts after a key, so a directory is read completely. That of a
//! commit never changes, and is kept for the client's next pages.

use std::{collections::VecDeque, sync::Arc};

use hyper::{StatusCode, header::LINK};
use parking_lot::Mutex;
use tokio::sync::{OnceCell, Semaphore};
use url::Url;

use super::documents::{check_access, is_hash, missing, parse_commit, parse_entries};
use crate::{
    client::{Attempts, Client, Reply},
    config::template::{Naming, WebLocation, parse_url},
    error::OriginError,
    headers::next_link,
    listing::{ListQuery, ListedObject, MAX_OBJECTS, ObjectPage, PageBuilder},
    object::Priority,
    source::Request,
    web::WebServer,
};

/// The maximum size of a response in bytes.
const MAX_DOCUMENT_BYTES: usize = 16 << 20;

/// The maximum number of the hub's pages for one directory.
const MAX_PAGES: usize = 2000;

/// The maximum size of the names in one directory, and in all that are kept.
const MAX_NAME_BYTES: usize = 32 << 20;

/// The number of directories that are read concurrently. Each takes up to about 80 MiB: a response,
/// the names, and 200 bytes for each entry.
const CONCURRENT_READS: usize = 4;

/// The maximum number of directories that are kept.
const MAX_KEPT: usize = 64;

/// A directory, which concurrent listings read once.
type Entries = Arc<OnceCell<Directory>>;

#[derive(Default)]
struct Directory {
    /// The entries, sorted once all are read.
    entries: Vec<ListedObject>,
    name_bytes: usize,
}

/// The directories of one revision.
pub(crate) struct HubTree {
    server: Arc<WebServer>,
    revision: String,
    revision_url: Url,
    /// Its objects are called `COMMIT/DIRECTORY`.
    trees: WebLocation,
    /// The directories by the URL of their first page, oldest first.
    kept: Mutex<VecDeque<(Url, Entries)>>,
    read_permits: Semaphore,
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
            read_permits: Semaphore::new(CONCURRENT_READS),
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
        let directory = entries.get_or_try_init(|| self.read(client, url)).await?;
        self.shrink();
        let mut page = PageBuilder::new(query);
        for entry in &directory.entries {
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
        if kept.len() >= MAX_KEPT {
            kept.pop_front();
        }
        let entries = Entries::default();
        kept.push_back((url.clone(), entries.clone()));
        entries
    }

    /// Drops the oldest directories until the rest are within the limits of a single one.
    fn shrink(&self) {
        let mut kept = self.kept.lock();
        let mut count = 0;
        let mut name_bytes = 0;
        let last_dropped = kept.iter().rposition(|(_, entries)| {
            if let Some(directory) = entries.get() {
                count += directory.entries.len();
                name_bytes += directory.name_bytes;
            }
            count > MAX_OBJECTS || name_bytes > MAX_NAME_BYTES
        });
        if let Some(last) = last_dropped {
            kept.drain(..=last);
        }
    }

    async fn read(&self, client: &Client, mut url: Url) -> Result<Directory, OriginError> {
        // The time limit of the listing covers this wait.
        let _permit = self.read_permits.acquire().await;
        let mut directory = Directory::default();
        'pages: for _ in 0..MAX_PAGES {
            let (reply, body) = self.get(client, &url).await?;
            let code = reply.headers.get("x-error-code");
            if directory.entries.is_empty() && code.is_some_and(|it| it == "EntryNotFound") {
                return Ok(directory);
            }
            for entry in parse_entries(&body) {
                let entry = entry?;
                directory.name_bytes += entry.key.len();
                if directory.entries.len() == MAX_OBJECTS || directory.name_bytes > MAX_NAME_BYTES {
                    break 'pages;
                }
                directory.entries.push(entry);
            }
            let mut links = reply.headers.get_all(LINK).into_iter();
            let Some(next) = links.find_map(|it| next_link(it.to_str().ok()?)) else {
                directory.entries.sort_by(|a, b| a.key.cmp(&b.key));
                return Ok(directory);
            };
            // Only the cursor is used: a hub behind a proxy may not know its own address.
            let (_, query) = next.split_once('?').ok_or_else(|| missing("a cursor"))?;
            url.set_query(Some(query));
        }
        Err(OriginError::InvalidResponse(format!(
            "the directory has more than {MAX_OBJECTS} entries, {MAX_PAGES} pages or {} MiB of names: list a subdirectory",
            MAX_NAME_BYTES >> 20
        )))
    }

    /// Returns a response with the status 200 or 404, and its body.
    async fn get(&self, client: &Client, url: &Url) -> Result<(Reply, Vec<u8>), OriginError> {
        let request = Request::default();
        let send = || async { Ok(self.server.fetch(url.clone(), &request, None).await?.0) };
        let mut attempts = Attempts::new(Priority::Metadata);
        loop {
            let mut reply = client.retry(&send, &mut attempts).await?;
            check_access(reply.status, &reply.headers)
                .inspect_err(|_| self.server.forget_links())?;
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
