//! Reads the files of a repository.
//!
//! A file is first resolved to a commit, and then read from that commit, so a branch that moves
//! cannot mix two versions. Its ETag is the hash that the hub lists. A download host has another
//! ETag, so conditions are evaluated here.

use std::{
    collections::VecDeque,
    fmt,
    sync::{Arc, Weak},
};

use async_trait::async_trait;
use futures_util::{StreamExt, stream};
use hyper::{
    StatusCode,
    header::{CONTENT_TYPE, ETAG, LAST_MODIFIED},
};
use infinicache_hub::{
    FileInfo, HubError, PUBLIC_HUB, PUBLIC_HUB_DOWNLOADS, Refusal, Repository, file_target,
};
use infinicache_web::link::lead_or_wait;
use parking_lot::Mutex;

use super::{
    errors::{check_access, convert},
    tree::HubTree,
};
use crate::{
    body::head::Head,
    config::{
        OriginSettings,
        template::{WebLocation, parse_endpoint},
    },
    error::OriginError,
    http::HttpPool,
    kind::Kind,
    source::{Request, Response, Source, empty_response},
    web::WebServer,
};

/// How many resolved files are remembered. Hubs limit these requests more strictly than downloads.
const MAX_VERSIONS: usize = 1024;

/// The files of one revision.
pub(crate) struct HubFiles {
    /// Its objects are called `COMMIT/PATH`.
    server: Arc<WebServer>,
    revision: String,
    at_revision: WebLocation,
    /// The resolved files by path, oldest first.
    versions: Mutex<VecDeque<(String, FileInfo)>>,
    /// A lock for each path that is being resolved.
    resolving: Mutex<Vec<(String, Weak<tokio::sync::Mutex<()>>)>>,
}

impl HubFiles {
    /// Returns the files and the listing of `name`, which share their connections.
    pub(crate) fn open(
        name: Repository,
        settings: &OriginSettings,
        pool: HttpPool,
    ) -> Result<(Self, HubTree), OriginError> {
        let mut settings = settings.clone();
        let mut hub = parse_endpoint(settings.endpoint.as_deref().unwrap_or(PUBLIC_HUB))?;
        if matches!(hub.strip_prefix("https://"), Some(PUBLIC_HUB | "hf.co")) {
            hub = format!("https://{PUBLIC_HUB}");
            let hosts = PUBLIC_HUB_DOWNLOADS.iter().flat_map(|it| it.parse());
            settings.redirect_hosts.extend(hosts);
        }
        let resolve = format!("{hub}/{}/resolve", name.full_name());
        let at_revision = format!("{hub}{}", file_target(&name, &name.revision, ""));
        let server = Arc::new(WebServer::new(
            WebLocation::below(&resolve)?,
            &settings,
            pool,
        )?);
        server.expect_links();
        let tree = HubTree::new(server.clone(), hub, name.clone());
        let files = Self {
            server,
            at_revision: WebLocation::below(at_revision.trim_end_matches('/'))?,
            revision: name.revision,
            versions: Mutex::default(),
            resolving: Mutex::default(),
        };
        Ok((files, tree))
    }

    /// Returns the version that `request` asks for, if the hub need not be asked for it.
    fn remembered(&self, request: &Request) -> Option<FileInfo> {
        let versions = self.versions.lock();
        let is_wanted = |it: &&FileInfo| {
            it.commit == self.revision || request.if_match == Some(quoted_etag(it))
        };
        let of_file = versions.iter().filter(|it| it.0 == request.name);
        of_file.map(|it| &it.1).find(is_wanted).cloned()
    }

    fn lock_of(&self, name: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut resolving = self.resolving.lock();
        resolving.retain(|(_, lock)| lock.strong_count() > 0);
        let known = resolving.iter().find(|(path, _)| path == name);
        known
            .and_then(|(_, lock)| lock.upgrade())
            .unwrap_or_else(|| {
                let lock = Arc::default();
                resolving.push((name.to_owned(), Arc::downgrade(&lock)));
                lock
            })
    }

    fn remember(&self, name: &str, version: &FileInfo) {
        let mut versions = self.versions.lock();
        versions.retain(|it| it.0 != name || it.1.etag != version.etag);
        versions.push_back((name.to_owned(), version.clone()));
        if versions.len() > MAX_VERSIONS {
            versions.pop_front();
        }
    }

    /// Answers `request` from one version of its file.
    async fn read(&self, request: &Request, file: &FileInfo) -> Result<Response, OriginError> {
        let etag = quoted_etag(file);
        if request.if_match.as_ref().is_some_and(|it| *it != etag) {
            return Ok(empty_response(StatusCode::PRECONDITION_FAILED));
        } else if request.if_none_match.as_ref() == Some(&etag) {
            return Ok(empty_response(StatusCode::NOT_MODIFIED));
        } else if let Some(size) = file.size.filter(|it| request.is_head || *it == 0) {
            return Ok(request.respond(&etag, size, |_| stream::empty().boxed()));
        }
        let download = Request {
            name: format!("{}/{}", file.commit, request.name),
            is_head: request.is_head,
            range: request.range.clone(),
            is_versioned: true,
            ..Request::default()
        };
        let mut response = self.server.download(&download, file.size).await?;
        if response.status().is_success() {
            let sent = Head::parse(response.status(), response.headers(), Kind::Hub)?.info;
            if sent.size.zip(file.size).is_some_and(|(a, b)| a != b) {
                let text = "the download has another size than the hub states";
                return Err(OriginError::InvalidResponse(text.into()));
            }
            let headers = response.headers_mut();
            headers.insert(ETAG, etag.parse().expect("it has come from a header"));
            // Listings and `HEAD` have neither.
            headers.remove(LAST_MODIFIED);
            headers.remove(CONTENT_TYPE);
        }
        Ok(response)
    }
}

fn quoted_etag(file: &FileInfo) -> String {
    format!("\"{}\"", file.etag)
}

#[async_trait]
impl Source for HubFiles {
    async fn send(&self, request: &Request) -> Result<Response, OriginError> {
        // The pages of a file are requested together, and need only one of them to resolve it.
        let lock = self.lock_of(&request.name);
        let mut permit = None;
        if request.is_versioned && self.remembered(request).is_none() {
            permit = lead_or_wait(&lock).await;
        }
        if let Some(version) = self.remembered(request) {
            drop(permit.take());
            let response = self.read(request, &version).await?;
            // The commit may have been deleted, or the repository closed.
            if !matches!(response.status().as_u16(), 401 | 403 | 404 | 410) {
                return Ok(response);
            }
            self.versions.lock().retain(|it| it.1 != version);
        }
        let head = Request {
            is_head: true,
            ..Request::default()
        };
        let url = self.at_revision.url(&request.name)?;
        let (response, _) = self.server.fetch(url, &head, Kind::Hub).await?;
        let access = check_access(&Refusal::of(response.status(), response.headers()));
        if access.is_err() || response.status() == StatusCode::FORBIDDEN {
            self.server.forget_links();
        }
        access?;
        if !response.status().is_success() && !response.status().is_redirection() {
            return Ok(response);
        }
        let own = Head::parse(response.status(), response.headers(), Kind::Hub)?.info;
        let own_size = own.size.filter(|_| response.status().is_success());
        let version = FileInfo::parse(response.headers(), own_size, true);
        let missing = || convert(HubError::Missing("the file's commit and hash"));
        let version = version.ok_or_else(missing)?;
        self.remember(&request.name, &version);
        drop(permit);
        self.read(request, &version).await
    }
}

impl fmt::Debug for HubFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HubFiles").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::web::target::Target;

    #[test]
    fn only_the_public_hub_may_redirect_to_its_download_hosts() {
        for (endpoint, hub, is_allowed) in [
            (None, "https://huggingface.co", true),
            (Some("https://HF.co/"), "https://huggingface.co", true),
            (
                Some("https://hub.example/a/"),
                "https://hub.example/a",
                false,
            ),
        ] {
            let settings = OriginSettings {
                endpoint: endpoint.map(Into::into),
                ..OriginSettings::default()
            };
            let name = Repository::parse("o/n").unwrap();
            let (files, _) = HubFiles::open(name, &settings, HttpPool::new(None)).unwrap();
            let from = Target {
                url: files.at_revision.url("f").unwrap(),
                gets_credentials: true,
            };
            assert_eq!(from.url.as_str(), format!("{hub}/o/n/resolve/main/f"));
            let target = files.server.follow(&from, b"https://a.b.hf.co/f");
            assert_eq!(target.is_ok_and(|it| !it.gets_credentials), is_allowed);
        }
    }
}
