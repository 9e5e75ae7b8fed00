//! Downloads a model, a data set or an image through a mirror, so that it is cached.
//!
//! It makes the same requests as the usual clients, which therefore work afterwards even while the
//! upstream is down.

mod artifact;
mod client;
mod gguf;
mod item;

use std::{collections::BTreeSet, path::Path, sync::Arc, time::Duration};

use http::{
    HeaderMap, HeaderValue, Method,
    header::{AUTHORIZATION, RANGE},
};
use infinicache_host::{backoff::Backoff, boxed, text::unquote};
use infinicache_http::Store;
use infinicache_hub::{self as hub, Entry, Repository, WaitObserver, file_target};
use infinicache_origin::OriginOptions;
use infinicache_web::json::Json;
use infinicache_wire::{
    contents::{Contents, MIRROR_PATH, selects_file},
    pins::{FilePages, PAGES_HEADER},
};
use parking_lot::Mutex;

use self::{
    artifact::Kind,
    client::{Client, HubApi, next_bytes, parse},
    item::Items,
};
pub use self::{
    artifact::{Artifact, InvalidArtifact},
    client::WarmError,
    item::Item,
};
use crate::{
    digest::Digest,
    metrics::MirrorMetrics,
    mirror::Mirror,
    options::MirrorOptions,
    path,
    registry::{
        request::{MANIFEST_TYPES, accepting},
        route::Resource,
    },
};

/// The maximum number of manifests of an image.
const MAX_DOCUMENTS: usize = 1000;

/// A repository of up to this many files is listed whole, whichever path is named. That takes the public hub one
/// request, and lets every client list the repository while the hub is down.
const MAX_LISTED_WHOLE: usize = 1000;

/// How often a download is checked for having been stored. The delays add up to about 20 s.
const CHECKS: u32 = 26;
const CHECK_DELAY: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

/// How often a pin asks again about a public file of an unchanged commit. It grants nothing, and with `auth-ttl`, a pin
/// of 600 files would use up the public hub's limit.
const FILE_CHECK_INTERVAL: Duration = Duration::from_hours(24);

/// The `Authorization` headers for a hub and for a registry.
#[derive(Debug, Default)]
pub struct Logins {
    /// The header for models and data sets.
    pub hub: Option<HeaderValue>,
    /// The header for images.
    pub registry: Option<HeaderValue>,
}

/// A client of a mirror port.
#[derive(Debug)]
pub struct Warmer {
    client: Client,
    logins: Logins,
}

fn with_login(mut headers: HeaderMap, login: Option<&HeaderValue>) -> Arc<HeaderMap> {
    headers.extend(login.cloned().map(|it| (AUTHORIZATION, it)));
    Arc::new(headers)
}

impl Warmer {
    /// Creates a client of the mirror at `url`, which also trusts the CA certificates in the file `authorities`. It
    /// waits for the end of a rate limit, and tells `observer`.
    ///
    /// # Errors
    ///
    /// Fails if the URL is invalid.
    pub fn new(
        url: &str,
        mut logins: Logins,
        authorities: Option<&Path>,
        observer: WaitObserver,
    ) -> Result<Self, WarmError> {
        for login in logins.hub.iter_mut().chain(&mut logins.registry) {
            login.set_sensitive(true);
        }
        let client = Client::new(url, authorities, observer)?;
        Ok(Self { client, logins })
    }

    /// Creates a client that fetches into `store` through mirrors that nobody else can reach, and that use their own
    /// credentials for every repository. Clients still need the upstream's permission to read what they have cached.
    ///
    /// # Errors
    ///
    /// Fails if the credentials cannot be read.
    pub fn private(
        options: &MirrorOptions,
        origins: &OriginOptions,
        store: &Store,
    ) -> Result<Self, WarmError> {
        let mut options = options.clone();
        options.mirror_path_prefix = None;
        for spec in options.mirrors.iter_mut() {
            spec.publishes_all = true;
            spec.auth_ttl = FILE_CHECK_INTERVAL;
        }
        let mirror = Mirror::new(&options, origins, Some(store), &MirrorMetrics::default());
        let invalid = |_| WarmError::Invalid("a mirror's credentials-file is missing or invalid");
        let mirror = mirror.map_err(invalid)?;
        mirror.storage.used_keys.get_or_init(Mutex::default);
        Ok(Self {
            client: Client::Local(mirror),
            logins: Logins::default(),
        })
    }

    /// Returns the hidden keys of the responses, refusals and seals that a [private](Self::private) client has needed.
    /// The mirror needs them to serve the same requests while its upstream is down.
    pub fn metadata_keys(&self) -> BTreeSet<String> {
        match &self.client {
            Client::Local(mirror) if let Some(keys) = mirror.storage.used_keys.get() => {
                keys.lock().clone()
            }
            _ => BTreeSet::new(),
        }
    }

    /// Asks the mirror where the cache keeps `item`, without downloading it.
    ///
    /// # Errors
    ///
    /// Fails if the mirror or the cache does, or if the mirror is of an older release.
    #[boxed]
    pub async fn pages_of(&self, item: &Item) -> Result<FilePages, WarmError> {
        let mut headers = HeaderMap::clone(&item.headers);
        headers.insert(PAGES_HEADER, 1.into());
        let response = self
            .client
            .send(Method::HEAD, &item.target, &headers)
            .await?;
        let json = response.headers().get(PAGES_HEADER);
        let pages = json.and_then(|json| serde_json::from_slice(json.as_bytes()).ok());
        let reason = "the mirror does not cache this file, or is an older release";
        pages.ok_or(WarmError::Invalid(reason))
    }

    /// Caches the metadata of `artifact`, and returns its files. Of an image for several platforms,
    /// those of `platform` are returned, which is `OS/ARCHITECTURE[/VARIANT]` or `all`.
    ///
    /// # Errors
    ///
    /// Fails if the mirror does, or if nothing matches.
    #[boxed]
    pub async fn list(&self, artifact: &Artifact, platform: &str) -> Result<Vec<Item>, WarmError> {
        match &artifact.kind {
            Kind::Repository(at) => self.list_repository(at).await,
            Kind::Image {
                registry,
                name,
                manifest,
            } => {
                let query = registry
                    .as_ref()
                    .map(|it| format!("?ns={}", path::encode(it)));
                let target = |it: &Resource| it.path(name) + query.as_deref().unwrap_or_default();
                self.list_blobs(target, manifest.clone(), platform).await
            }
        }
    }

    /// Returns the files of a model or a data set, without downloading any.
    ///
    /// # Errors
    ///
    /// Fails if the mirror does, if nothing matches, or if `artifact` is an image.
    #[boxed]
    pub async fn files(&self, artifact: &Artifact) -> Result<Vec<Item>, WarmError> {
        match &artifact.kind {
            Kind::Repository(at) => self.list_files(at).await,
            Kind::Image { .. } => Err(WarmError::Invalid("an image has no files")),
        }
    }

    /// Describes what is cached of the hub's model `name`, or of the private ones below `name`, as far
    /// as the hub allows this client to read them. `path` selects files.
    ///
    /// # Errors
    ///
    /// Fails if the mirror does. One of an older release answers with the status 404.
    pub async fn cached(&self, name: &str, path: &str) -> Result<Contents, WarmError> {
        let headers = with_login(HeaderMap::new(), self.logins.hub.as_ref());
        let mut query = url::form_urlencoded::Serializer::new(String::new());
        let query = query
            .append_pair("name", name)
            .append_pair("path", path)
            .finish();
        let body = self
            .client
            .get_json(&format!("{MIRROR_PATH}?{query}"), &headers)
            .await?;
        serde_json::from_slice(&body)
            .map_err(|_| WarmError::Invalid("the answer is not JSON: is this a mirror port?"))
    }

    async fn list_repository(&self, at: &Repository) -> Result<Vec<Item>, WarmError> {
        let files = self.list_files(at).await?;
        // Manifests describe only the default branch.
        if at.kind != "models" || at.revision != "main" || !gguf::has_gguf(&files) {
            return Ok(files);
        }
        let blobs = gguf::list_blobs(&self.client, &at.id, &files).await;
        drop(files);
        // A hub that has refused a manifest has thereby withdrawn its earlier responses.
        let mut items = self.list_files(at).await?;
        items.extend(blobs);
        Ok(items)
    }

    async fn list_files(&self, at: &Repository) -> Result<Vec<Item>, WarmError> {
        let headers = with_login(HeaderMap::new(), self.logins.hub.as_ref());
        let api = HubApi {
            client: &self.client,
            headers: &headers,
        };
        let revision = hub::revision(&api, at).await?;
        // llama.cpp finds the commit there. Not every hub has this list.
        let refs = format!("/api/{}/{}/refs", at.kind, at.id);
        let _ = self.client.get_json(&refs, &headers).await;
        let listed = match at.path.split_once('*') {
            _ if revision
                .file_count()
                .is_some_and(|count| count <= MAX_LISTED_WHOLE) =>
            {
                ""
            }
            Some((start, _)) => start.rsplit_once('/').unwrap_or_default().0,
            None => &at.path,
        };
        let mut items = Items::default();
        let add = |file: Entry| {
            if !selects_file(&at.path, &file.path) {
                return Ok(());
            }
            items.push(Item {
                digest: file
                    .hash
                    .and_then(|hash| Some(Digest::of_etag(&hash)?.to_text())),
                size: file.size,
                target: file_target(at, &revision.commit, &file.path),
                name: file.path,
                headers: headers.clone(),
            })
        };
        hub::files(&api, at, &revision, listed, add).await?;
        items.finish("no file matches".into())
    }

    async fn list_blobs(
        &self,
        target: impl Fn(&Resource) -> String,
        first: Resource,
        platform: &str,
    ) -> Result<Vec<Item>, WarmError> {
        let headers = with_login(
            accepting(&MANIFEST_TYPES.join(", ")),
            self.logins.registry.as_ref(),
        );
        let mut manifests = vec![first];
        let mut seen = BTreeSet::new();
        let mut items = Items::default();
        let mut new_digest = |entry: Json<'_>| {
            let text = entry.get("digest").string()?;
            let digest = Digest::parse(&text)?;
            seen.insert(text).then_some(digest)
        };
        for _ in 0..MAX_DOCUMENTS {
            let Some(manifest) = manifests.pop() else {
                return items.finish(format!(
                    "the image has nothing for {platform}: use --platform"
                ));
            };
            let body = self.client.get_json(&target(&manifest), &headers).await?;
            let document = parse(&body)?;
            let children = document.get("manifests").items();
            let children = children.filter(|child| is_for(child.get("platform"), platform));
            manifests.extend(children.filter_map(&mut new_digest).map(Resource::Manifest));
            if manifests.len() > MAX_DOCUMENTS {
                break;
            }
            for entry in document
                .get("layers")
                .items()
                .chain([document.get("config")])
            {
                // Layers with URLs are not in the registry.
                if entry.get("urls").items().next().is_none()
                    && let Some(digest) = new_digest(entry)
                {
                    items.push(Item {
                        name: digest.to_text(),
                        digest: Some(digest.to_text()),
                        size: entry.get("size").as_u64().unwrap_or(0),
                        target: target(&Resource::Blob(digest)),
                        headers: headers.clone(),
                    })?;
                }
            }
        }
        Err(WarmError::Invalid("the image has too many manifests"))
    }

    /// Downloads `item`, and waits until it is stored. `on_bytes` gets the length of each piece.
    ///
    /// # Errors
    ///
    /// Fails if the mirror does, or if the cache does not keep the item.
    pub async fn fetch(&self, item: &Item, on_bytes: impl Fn(usize)) -> Result<(), WarmError> {
        let mut headers = HeaderMap::clone(&item.headers);
        let mut backoff = CHECK_DELAY;
        for check in 0..=CHECKS {
            let mut response = self.client.get(&item.target, &headers).await?;
            loop {
                match next_bytes(&mut response).await {
                    Ok(Some(piece)) if check == 0 => on_bytes(piece.len()),
                    Ok(Some(_)) => {}
                    Ok(None) => break,
                    Err(error) => return Err(self.explain(item, error).await),
                }
            }
            if is_hit(response.headers()) {
                return Ok(());
            }
            // Pages that passed the cache by, as during a failover, are stored only if they are read again.
            if check == CHECKS / 2 {
                headers.remove(RANGE);
            } else {
                headers.insert(RANGE, HeaderValue::from_static("bytes=0-0"));
            }
            backoff.sleep().await;
        }
        Err(WarmError::NotKept)
    }

    /// Checks that the cache still has an `item` that it has [fetched](Self::fetch).
    ///
    /// # Errors
    ///
    /// Fails if the mirror does, or if a part of the item has been evicted.
    pub async fn check_kept(&self, item: &Item) -> Result<(), WarmError> {
        let mut headers = HeaderMap::clone(&item.headers);
        headers.insert(RANGE, HeaderValue::from_static("bytes=0-0"));
        let response = self.client.get(&item.target, &headers).await?;
        is_hit(response.headers())
            .then_some(())
            .ok_or(WarmError::NotKept)
    }

    /// Returns the reason why a download has ended with `error`. The mirror can state one, such as a wrong digest,
    /// only to the next request for the file's end.
    async fn explain(&self, item: &Item, error: WarmError) -> WarmError {
        let mut headers = HeaderMap::clone(&item.headers);
        headers.insert(RANGE, HeaderValue::from_static("bytes=-1"));
        self.client
            .get(&item.target, &headers)
            .await
            .err()
            .unwrap_or(error)
    }
}

/// Returns whether an entry of an index with the platform `stated` is one that is `wanted`.
fn is_for(stated: Json<'_>, wanted: &str) -> bool {
    let wanted = unquote(wanted).trim_end_matches('/').to_ascii_lowercase();
    // These are the names that `uname -m` prints.
    let wanted = wanted
        .replace("x86_64", "amd64")
        .replace("aarch64", "arm64");
    let mut fields = wanted.split('/').zip(["os", "architecture", "variant"]);
    wanted == "all"
        || stated.is_null()
        || fields.all(|(value, name)| stated.get(name).is_string(value))
}

fn is_hit(headers: &HeaderMap) -> bool {
    headers.get("x-cache").is_some_and(|it| it == "HIT")
}
