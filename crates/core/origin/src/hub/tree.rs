//! Lists a repository.
//!
//! A hub neither sorts like S3 nor starts after a key, so a directory is read completely. That of a
//! commit never changes, and is kept for the client's next pages.

use std::{collections::VecDeque, sync::Arc};

use hyper::Method;
use infinicache_hub::{self as hub, Entry, EntryKind, HubError, Refusal, Repository, Transport};
use parking_lot::Mutex;
use tokio::sync::{OnceCell, Semaphore};

use super::errors::{check_access, convert};
use crate::{
    client::{Attempts, Client},
    config::template::{Naming, parse_url},
    error::OriginError,
    kind::Kind,
    listing::{ListQuery, ListedObject, MAX_OBJECTS, ObjectPage, PageBuilder},
    object::Priority,
    source::Request,
    web::WebServer,
};

/// The maximum size of a response in bytes.
const MAX_DOCUMENT_BYTES: usize = 16 << 20;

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

impl Directory {
    fn add(&mut self, entry: Entry) -> Result<(), OriginError> {
        let key = match entry.kind {
            EntryKind::Directory => [&entry.path, "/"].concat(),
            _ => entry.path,
        };
        self.name_bytes += key.len();
        if self.entries.len() == MAX_OBJECTS || self.name_bytes > MAX_NAME_BYTES {
            return Err(OriginError::InvalidResponse(format!(
                "the directory has more than {MAX_OBJECTS} entries or {} MiB of names: list a subdirectory",
                MAX_NAME_BYTES >> 20
            )));
        }
        self.entries.push(ListedObject {
            key,
            size: entry.size,
            etag: entry.hash.map(|hash| format!("\"{hash}\"")),
            last_modified: None,
            storage_class: None,
        });
        Ok(())
    }
}

/// The parameters of a listing.
#[derive(Clone, PartialEq)]
struct Listing {
    commit: String,
    directory: String,
    is_recursive: bool,
}

/// The directories of one revision.
pub(crate) struct HubTree {
    server: Arc<WebServer>,
    /// The hub's URL, without a trailing slash.
    url: String,
    repository: Repository,
    /// Oldest first.
    kept: Mutex<VecDeque<(Listing, Entries)>>,
    read_permits: Semaphore,
}

impl HubTree {
    pub(super) fn new(server: Arc<WebServer>, url: String, repository: Repository) -> Self {
        Self {
            server,
            url,
            repository,
            kept: Mutex::default(),
            read_permits: Semaphore::new(CONCURRENT_READS),
        }
    }

    /// Returns a page of the revision's current commit.
    pub(crate) async fn page(
        &self,
        client: &Client,
        naming: &Naming,
        query: ListQuery,
    ) -> Result<ObjectPage, OriginError> {
        let api = Api { tree: self, client };
        let (directory, _) = query.prefix.rsplit_once('/').unwrap_or_default();
        let listing = Listing {
            commit: hub::commit(&api, &self.repository).await?,
            directory: directory.to_owned(),
            is_recursive: query.delimiter != "/",
        };
        let entries = self.entries(&listing);
        let directory = entries.get_or_try_init(|| self.read(&api, listing)).await?;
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

    /// Returns the place for the entries of `listing`. A new one may displace the oldest.
    fn entries(&self, listing: &Listing) -> Entries {
        let mut kept = self.kept.lock();
        if let Some((_, entries)) = kept.iter().find(|it| it.0 == *listing) {
            return entries.clone();
        }
        if kept.len() >= MAX_KEPT {
            kept.pop_front();
        }
        let entries = Entries::default();
        kept.push_back((listing.clone(), entries.clone()));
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

    async fn read(&self, api: &Api<'_>, listing: Listing) -> Result<Directory, OriginError> {
        // The time limit of the listing covers this wait.
        let _permit = self.read_permits.acquire().await;
        let mut directory = Directory::default();
        let Listing {
            commit,
            directory: path,
            is_recursive,
        } = listing;
        let add = |entry| directory.add(entry);
        hub::list(api, &self.repository, &commit, &path, is_recursive, add).await?;
        directory.entries.sort_by(|a, b| a.key.cmp(&b.key));
        Ok(directory)
    }
}

/// The hub's API, with the origin's limits and retries.
struct Api<'a> {
    tree: &'a HubTree,
    client: &'a Client,
}

impl Transport for Api<'_> {
    type Error = OriginError;

    async fn send(&self, method: Method, target: &str) -> Result<hub::Response, OriginError> {
        let server = &self.tree.server;
        let url = parse_url(&format!("{}{target}", self.tree.url))?;
        let request = Request {
            is_head: method == Method::HEAD,
            ..Request::default()
        };
        let send = || async { Ok(server.fetch(url.clone(), &request, Kind::Hub).await?.0) };
        let mut attempts = Attempts::new(Priority::Metadata);
        loop {
            let mut reply = self.client.retry(&send, &mut attempts).await?;
            check_access(&Refusal::of(reply.status, &reply.headers))
                .inspect_err(|_| server.forget_links())?;
            let error = match reply.read_to_end(MAX_DOCUMENT_BYTES).await {
                Err(error) if error.is_transient() => error,
                body => {
                    return Ok(hub::Response {
                        status: reply.status,
                        headers: reply.headers,
                        body: body?.into(),
                    });
                }
            };
            drop(reply);
            self.client.back_off(error, &mut attempts).await?;
        }
    }

    fn convert(&self, error: HubError) -> OriginError {
        convert(error)
    }
}
