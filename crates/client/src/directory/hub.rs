//! The API of a Hugging Face hub, or of its mirror.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use bytes::Bytes;
use http::{Method, Uri};
use infinicache_sigv4::IN_PATH;
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, utf8_percent_encode};
use serde::Deserialize;

use super::{
    manifest::{Digest, FileEntry, check_count, is_hex},
    name::Repository,
    web::{Fetched, Web, invalid},
};
use crate::error::Error;

const IN_SEGMENT: &AsciiSet = &IN_PATH.add(b'/');

/// The query of `infinicache warm` and `hf download`, so that a mirror has the response while its hub is down.
const TREE_QUERY: &str = "recursive=true&expand=false";

type Link = Arc<tokio::sync::Mutex<Option<Uri>>>;

pub(super) struct Hub {
    web: Web,
    /// Where each file that has been read is downloaded from. A hub limits the requests for these links.
    links: Mutex<BTreeMap<String, Link>>,
}

#[derive(Deserialize)]
struct Description {
    sha: String,
    siblings: Vec<Sibling>,
}

#[derive(Deserialize)]
struct Sibling {
    rfilename: String,
}

#[derive(Deserialize)]
struct TreeEntry {
    #[serde(rename = "type")]
    kind: String,
    path: String,
    #[serde(default)]
    size: u64,
    #[serde(default)]
    oid: String,
    lfs: Option<LargeFile>,
}

#[derive(Deserialize)]
struct LargeFile {
    oid: String,
}

impl Hub {
    pub(super) fn new(web: Web) -> Self {
        Self {
            web,
            links: Mutex::default(),
        }
    }

    async fn get(&self, target: &str) -> Result<Fetched, Error> {
        let url = self.web.url_of(target).await?;
        self.web.request(Method::GET, &url, None).await
    }

    /// Returns the commit that the revision names now, and the paths of its files.
    pub(super) async fn commit(&self, at: &Repository) -> Result<(String, Vec<String>), Error> {
        let revision = utf8_percent_encode(&at.revision, IN_SEGMENT);
        let target = format!("api/{}/{}/revision/{revision}", at.kind, at.id);
        match serde_json::from_slice(&self.get(&target).await?.body) {
            Ok(Description { sha, siblings }) if is_hex(&sha, 40) => {
                Ok((sha, siblings.into_iter().map(|it| it.rfilename).collect()))
            }
            _ => Err(invalid("it describes no commit")),
        }
    }

    /// Returns all files below the repository's path.
    pub(super) async fn list(
        &self,
        at: &Repository,
        commit: &str,
    ) -> Result<Vec<FileEntry>, Error> {
        let mut tree = format!("api/{}/{}/tree/{commit}", at.kind, at.id);
        if !at.path.is_empty() {
            tree = format!("{tree}/{}", utf8_percent_encode(&at.path, IN_SEGMENT));
        }
        let mut files = Vec::new();
        let mut listed = 0;
        let mut query = TREE_QUERY.to_owned();
        loop {
            let page = self.get(&format!("{tree}?{query}")).await?;
            let entries: Vec<TreeEntry> =
                serde_json::from_slice(&page.body).map_err(|_| invalid("it lists no files"))?;
            // Counting an empty page too ends a listing whose links form a circle.
            listed += entries.len().max(1);
            check_count(listed)?;
            files.extend(
                entries
                    .into_iter()
                    .filter_map(|it| it.into_file(at, commit)),
            );
            // Only the query is used, because a server behind a proxy may not know its own address.
            match page.header("link").and_then(next_query) {
                Some(next) => query = next.to_owned(),
                None => return Ok(files),
            }
        }
    }

    /// Fails unless the caller may download `path`.
    pub(super) async fn check_access(&self, path: &str) -> Result<(), Error> {
        let url = self.url_of_file(path).await?;
        self.web.request(Method::HEAD, &url, None).await.map(drop)
    }

    async fn url_of_file(&self, path: &str) -> Result<Uri, Error> {
        let target = utf8_percent_encode(path, IN_PATH).to_string();
        self.web.url_of(&target).await
    }

    /// Returns a range of a file, which must not be empty.
    pub(super) async fn read(&self, path: &str, range: Range<u64>) -> Result<Bytes, Error> {
        let header = format!("bytes={}-{}", range.start, range.end - 1);
        let link = self
            .links
            .lock()
            .entry(path.to_owned())
            .or_default()
            .clone();
        let mut expired = None;
        let response = loop {
            // The others wait while one request gets the link.
            let mut known = link.lock().await;
            let Some(url) = known.clone().filter(|url| Some(url) != expired.as_ref()) else {
                let url = self.url_of_file(path).await?;
                let response = self.web.request(Method::GET, &url, Some(&header)).await?;
                *known = Some(response.url.clone());
                break response;
            };
            drop(known);
            match self.web.request(Method::GET, &url, Some(&header)).await {
                Err(error) if !error.is_retryable() && expired.is_none() => expired = Some(url),
                result => break result?,
            }
        };
        let sent = response.header("content-range").unwrap_or("bytes 0-");
        if sent.starts_with(&format!("bytes {}-", range.start))
            && response.body.len() as u64 == range.end - range.start
        {
            Ok(response.body)
        } else {
            Err(invalid("it does not have the requested range"))
        }
    }
}

impl TreeEntry {
    fn into_file(self, at: &Repository, commit: &str) -> Option<FileEntry> {
        if self.kind != "file" {
            return None;
        }
        let name = match &*at.path {
            "" => &self.path,
            directory => self.path.strip_prefix(directory)?.strip_prefix('/')?,
        };
        let hash = self.lfs.as_ref().map_or(&self.oid, |large| &large.oid);
        let digest = match self.lfs {
            Some(_) if is_hex(hash, 64) => Some(Digest::Sha256(hash.clone())),
            None if is_hex(hash, 40) => Some(Digest::GitBlob(hash.clone())),
            _ => None,
        };
        Some(FileEntry {
            name: name.to_owned(),
            path: format!("{}/resolve/{commit}/{}", at.full_name(), self.path),
            size: self.size,
            etag: format!("\"{hash}\""),
            digest,
        })
    }
}

/// Returns the query of the next page in a `Link` header.
pub(super) fn next_query(header: &str) -> Option<&str> {
    let mut links = header.split('<').filter_map(|link| link.split_once('>'));
    let (url, _) = links.find(|(_, parameters)| parameters.contains("next"))?;
    Some(url.split_once('?')?.1)
}
