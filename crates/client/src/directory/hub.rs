//! The files of a repository at a Hugging Face hub, or at its mirror.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, atomic::AtomicBool},
};

use async_trait::async_trait;
use bytes::Bytes;
use http::{Method, StatusCode, Uri};
use infinicache_hub::{self as hub, Entry, EntryKind, Repository, Revision};
use infinicache_sigv4::IN_PATH;
use infinicache_web::link::{DownloadLink, Handling, RangeRequests, RequestError};
use parking_lot::Mutex;
use percent_encoding::utf8_percent_encode;

use super::{
    manifest::{Digest, FileEntry, check_count, is_hex},
    web::{Fetched, Stop, Web, invalid},
};
use crate::error::Error;

pub(super) struct Hub {
    web: Web,
    /// The link of each file that has been read in parts.
    links: Mutex<BTreeMap<String, Arc<DownloadLink<Uri>>>>,
    expects_link: Arc<AtomicBool>,
}

impl Hub {
    pub(super) fn new(web: Web) -> Self {
        Self {
            web,
            links: Mutex::default(),
            expects_link: Arc::new(AtomicBool::new(true)),
        }
    }

    pub(super) async fn revision(&self, at: &Repository) -> Result<Revision, Error> {
        hub::revision(&self.web, at).await
    }

    /// Returns the files at or below `scope`, which is a path within the directory that `at` names.
    pub(super) async fn list(
        &self,
        at: &Repository,
        revision: &Revision,
        scope: &str,
    ) -> Result<Vec<FileEntry>, Error> {
        let mut files = Vec::new();
        let add = |entry| {
            files.extend(file_of(entry, at, &revision.commit));
            check_count(files.len())
        };
        hub::files(&self.web, at, revision, &join(&at.path, scope), add).await?;
        Ok(files)
    }

    /// Fails unless the caller may download `file`.
    pub(super) async fn check_access(&self, file: &FileEntry) -> Result<(), Error> {
        let url = self.url_of(&file.path).await?;
        let response = self
            .web
            .request(Method::HEAD, &url, None, Stop::AtLink)
            .await?;
        if response.status.is_client_error() {
            return Err(response.to_error());
        }
        Ok(())
    }

    async fn url_of(&self, path: &str) -> Result<Uri, Error> {
        let target = format!("/{}", utf8_percent_encode(path, IN_PATH));
        self.web.url_of(&target).await
    }

    /// Returns a range of a file, which must not be empty.
    pub(super) async fn read(&self, file: &FileEntry, range: Range<u64>) -> Result<Bytes, Error> {
        let requests = FileRequests {
            web: &self.web,
            url: self.url_of(&file.path).await?,
            header: format!("bytes={}-{}", range.start, range.end - 1),
            is_whole: range == (0..file.size),
            range,
        };
        let new = || Arc::new(DownloadLink::new(None, self.expects_link.clone()));
        let link = if requests.is_whole {
            new()
        } else {
            self.links
                .lock()
                .entry(file.path.clone())
                .or_insert_with(new)
                .clone()
        };
        match link.open(&requests).await.map_err(|failure| failure.0)? {
            response if requests.has_range(&response) => Ok(response.body),
            response if response.status.is_success() => {
                Err(invalid("it does not have the requested range"))
            }
            response => Err(response.to_error()),
        }
    }
}

/// The requests for one range of a file.
struct FileRequests<'a> {
    web: &'a Web,
    url: Uri,
    range: Range<u64>,
    /// The value of `Range`.
    header: String,
    is_whole: bool,
}

#[async_trait]
impl RangeRequests for FileRequests<'_> {
    type Response = Fetched;
    type Error = RequestFailure;
    type Link = Uri;

    async fn send_to_server(&self, _: bool) -> Result<Handling<Fetched, Uri>, RequestFailure> {
        // A response is held whole, so this must not get the file's bytes. Where they are is a link like any other.
        let response = self
            .web
            .request(Method::HEAD, &self.url, None, Stop::AtLink)
            .await
            .map_err(RequestFailure)?;
        if response.status.is_client_error() {
            return Ok(Handling::Responds(response, None));
        }
        Ok(Handling::Links(response.url))
    }

    async fn send_and_follow(&self) -> Result<(Fetched, Option<Uri>), RequestFailure> {
        // A link that is requested with a range serves no other.
        Ok((self.send_to_link(&self.url, true).await?, None))
    }

    async fn send_to_link(&self, link: &Uri, _: bool) -> Result<Fetched, RequestFailure> {
        self.web
            .request(Method::GET, link, Some(&self.header), Stop::AtEnd)
            .await
            .map_err(RequestFailure)
    }

    fn is_whole(&self) -> bool {
        self.is_whole
    }

    fn status(response: &Fetched) -> StatusCode {
        response.status
    }

    fn has_range(&self, response: &Fetched) -> bool {
        let sent = response.header("content-range").unwrap_or("bytes 0-");
        response.status.is_success()
            && sent.starts_with(&format!("bytes {}-", self.range.start))
            && response.body.len() as u64 == self.range.end - self.range.start
    }
}

/// The error of such a request. The public type must not implement an internal trait.
struct RequestFailure(Error);

impl RequestError for RequestFailure {
    fn is_throttled(&self) -> bool {
        self.0.rate_limit().is_some()
    }

    fn is_transient(&self) -> bool {
        self.0.is_retryable()
    }
}

fn join(directory: &str, path: &str) -> String {
    format!("{directory}/{path}").trim_matches('/').to_owned()
}

/// Returns `None` unless `entry` is within the directory that `at` names.
fn file_of(entry: Entry, at: &Repository, commit: &str) -> Option<FileEntry> {
    let name = match &*at.path {
        "" => &entry.path,
        directory => entry.path.strip_prefix(directory)?.strip_prefix('/')?,
    };
    let hash = entry.hash.unwrap_or_default();
    Some(FileEntry {
        name: name.to_owned(),
        path: format!("{}/resolve/{commit}/{}", at.full_name(), entry.path),
        size: entry.size,
        etag: format!("\"{hash}\""),
        digest: match entry.kind {
            EntryKind::LargeFile if is_hex(&hash, 64) => Some(Digest::Sha256(hash)),
            EntryKind::SmallFile if is_hex(&hash, 40) => Some(Digest::GitBlob(hash)),
            _ => None,
        },
        other_saves: None,
    })
}
