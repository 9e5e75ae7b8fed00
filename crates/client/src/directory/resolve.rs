//! Chooses the version of a source and its files, with the caller's credentials.

use std::{collections::BTreeMap, time::SystemTime};

use futures_util::{FutureExt, StreamExt, TryStreamExt, future, stream};
use infinicache_host::boxed;

use super::{
    destination::RECORD,
    hub::Hub,
    manifest::{Commit, FileEntry, Manifest, check_count},
    name::Repository,
    options::{Event, Origin},
    saves::{CommitFile, INDEX, Listed, Listing, MANIFEST, SAVED_BY},
    source::{Place, Source, is_outage, of_origin},
};
use crate::{
    buckets::{object_info::ObjectInfo, options::ListOptions},
    error::{Error, ErrorKind},
};

/// The number of concurrent lookups.
const LOOKUPS: usize = 16;

impl Source {
    /// Returns the selected files of the current version: one commit of a hub's repository, one save of the Python
    /// package, or else one version of each file. It checks that the caller may read them.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::NotFound`] if no file is selected or the only save is unfinished,
    /// [`ErrorKind::Unauthorized`] if the caller may not read the source, and [`ErrorKind::PreconditionFailed`] if a
    /// save has overtaken the listing, in which case another call may succeed.
    pub async fn resolve(&self) -> Result<Manifest, Error> {
        if !self.is_on_fallback() {
            match self.resolve_once().boxed().await {
                Err(error) => self.fall_back(error)?,
                // A manifest takes all its versions from one side.
                Ok(_) if self.is_on_fallback() => {}
                manifest => return manifest,
            }
        }
        self.resolve_once().boxed().await
    }

    /// Returns the commit that an `hf://` source names now, with a single request.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::InvalidInput`] for a bucket. Everyone may describe a gated repository.
    pub async fn commit(&self) -> Result<Commit, Error> {
        loop {
            let is_from_fallback = self.is_on_fallback();
            let Some((repository, hub)) = self.hub() else {
                return Err(Error::new(
                    ErrorKind::InvalidInput,
                    "a bucket has no commits",
                ));
            };
            match hub.revision(repository).await {
                Ok(revision) => {
                    return Ok(Commit {
                        repository: repository.full_name(),
                        names: revision.names().collect(),
                        hash: revision.commit,
                        path: repository.path.clone(),
                        is_from_fallback,
                    });
                }
                Err(error) if is_from_fallback => return Err(error),
                Err(error) => self.fall_back(error)?,
            }
        }
    }

    /// Returns the server that is asked about an `hf://` source now.
    fn hub(&self) -> Option<(&Repository, &Hub)> {
        match self.place() {
            Place::Hub {
                repository,
                fallback: Some(hub),
                ..
            } if self.is_on_fallback() => Some((repository, hub)),
            Place::Hub {
                repository, mirror, ..
            } => Some((repository, mirror)),
            Place::Bucket { .. } => None,
        }
    }

    #[boxed]
    async fn resolve_once(&self) -> Result<Manifest, Error> {
        match (self.place(), self.hub()) {
            (Place::Bucket { prefix, fallback }, _) => {
                let listing = match fallback {
                    Some(origin) if self.is_on_fallback() => list_origin(&**origin, prefix).await?,
                    _ => self.list_or_recall(prefix).await?,
                };
                self.resolve_listing(prefix, listing).await
            }
            (_, Some((repository, hub))) => self.resolve_repository(repository, hub).await,
            (Place::Hub { .. }, None) => unreachable!("a repository has a mirror"),
        }
    }

    async fn resolve_repository(&self, at: &Repository, hub: &Hub) -> Result<Manifest, Error> {
        let revision = hub.revision(at).await?;
        let scope = self.patterns().scope();
        let mut files = hub.list(at, &revision, &scope).await?;
        if files.is_empty() && !scope.is_empty() {
            let text = format!("the repository has no file at or below {scope:?}");
            return Err(Error::new(ErrorKind::NotFound, text));
        }
        files.sort_by(|one, other| one.name.cmp(&other.name));
        let manifest = self.select(at.url_at(&revision.commit), files, Vec::new())?;
        // Everyone may list a gated repository and read its model card, so only another file proves access.
        if let Some(witness) = manifest.files.iter().max_by_key(|file| witness_rank(file)) {
            hub.check_access(witness).await?;
        }
        Ok(manifest)
    }

    async fn resolve_listing(&self, prefix: &str, mut listing: Listing) -> Result<Manifest, Error> {
        // Empty objects that end with a slash stand for directories.
        listing
            .files
            .retain(|name, _| !name.is_empty() && !name.ends_with('/'));
        // A listing may be newer or older than the version that the cache serves, until its `ttl` ends.
        if self.has_seen_change() && !self.is_on_fallback() {
            let mut names = Vec::from_iter(listing.files.keys().cloned());
            names.retain(|name| self.patterns().selects(name) || name.ends_with(".json"));
            for name in &names {
                listing.files.remove(name);
            }
            let current = self.stat_all(prefix, names).await?;
            listing.files.extend(files_of(prefix, current));
        }

        let reads = stream::iter(listing.commit_files()).map(|file| async move {
            let bytes = self.read(&file, 0..file.size).await?;
            Ok(CommitFile::parse(&file.name, &bytes).map(|commit| (file.name, commit)))
        });
        let commits: Vec<_> = try_all(reads).await?;
        listing.keep_one_save(&commits.into_iter().flatten().collect())?;

        // An origin has no marks, and so counts as edited by a person.
        if !self.is_on_fallback() {
            let mut names = Vec::from_iter(listing.doubtful);
            names.retain(|name| self.patterns().selects(name));
            for (name, info) in self.stat_all(prefix, names).await? {
                if info.metadata.contains_key(SAVED_BY) {
                    listing.files.remove(&name);
                }
            }
        }
        let url = format!("infinicache://{}", prefix.trim_end_matches('/'));
        let files = listing.files.into_values().map(|listed| listed.entry);
        self.select(url, files.collect(), Vec::from_iter(listing.missing))
    }

    fn select(
        &self,
        url: String,
        mut files: Vec<FileEntry>,
        mut missing: Vec<String>,
    ) -> Result<Manifest, Error> {
        let found = files.len();
        // People upload directories that have been fetched.
        files.retain(|file| file.name != RECORD && self.patterns().selects(&file.name));
        missing.retain(|name| self.patterns().selects(name));
        if files.is_empty() {
            let text = match found {
                0 => "no such directory".to_owned(),
                _ => format!("the patterns select none of the directory's {found} files"),
            };
            return Err(Error::new(ErrorKind::NotFound, text));
        }
        Ok(Manifest {
            url,
            is_from_fallback: self.is_on_fallback(),
            files,
            missing,
        })
    }

    /// Lists a prefix. While its origin is down, a write-back bucket cannot, but still serves what was saved.
    async fn list_or_recall(&self, prefix: &str) -> Result<Listing, Error> {
        let files = match self.list(prefix).await {
            Err(error) if is_outage(&error) => {
                let recalls = [INDEX, MANIFEST].map(|name| self.recall(prefix, name).boxed());
                let Ok((files, _)) = future::select_ok(recalls).await else {
                    return Err(error);
                };
                self.report(Event::Unlisted(&error));
                files
            }
            Err(error) if !self.has_scheme() => return Err(suggest_hub(prefix, error)),
            files => files?,
        };
        Ok(Listing {
            files: files_of(prefix, files),
            ..Listing::default()
        })
    }

    async fn list(&self, prefix: &str) -> Result<Vec<(String, ObjectInfo)>, Error> {
        let (bucket, start) = self.locate(prefix);
        let mut options = ListOptions::default().prefix(start);
        let mut files = Vec::new();
        loop {
            let page = bucket.list(&options).await?;
            let named = |info: ObjectInfo| Some((info.key.strip_prefix(start)?.to_owned(), info));
            files.extend(page.objects.into_iter().filter_map(named));
            check_count(files.len())?;
            match page.next_token {
                Some(token) => options = options.token(token),
                None => return Ok(files),
            }
        }
    }

    /// Returns the files that the commit file `name` records, and that file itself.
    async fn recall(&self, prefix: &str, name: &str) -> Result<Vec<(String, ObjectInfo)>, Error> {
        let path = format!("{prefix}{name}");
        let (bucket, key) = self.locate(&path);
        let (bytes, info) = bucket.get_range(key, None, ..).await?;
        let commit = CommitFile::parse(name, &bytes);
        let names = commit.as_ref().and_then(CommitFile::names);
        let names = names.ok_or(Error::NOT_FOUND)?.into_iter().cloned();
        let mut files = self.stat_all(prefix, names.collect()).await?;
        files.push((name.to_owned(), info));
        Ok(files)
    }

    /// Looks up those of the files that exist.
    async fn stat_all(
        &self,
        prefix: &str,
        names: Vec<String>,
    ) -> Result<Vec<(String, ObjectInfo)>, Error> {
        let lookups = stream::iter(names).map(|name| async move {
            let path = format!("{prefix}{name}");
            let (bucket, key) = self.locate(&path);
            match bucket.stat(key).await {
                Ok(info) => Ok(Some((name, info))),
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
                Err(error) => Err(error),
            }
        });
        Ok(try_all(lookups).await?.into_iter().flatten().collect())
    }
}

/// Adds a hint to the error of listing `prefix`, if that may be a hub's model without its scheme.
fn suggest_hub(prefix: &str, error: Error) -> Error {
    let name = prefix.trim_end_matches('/');
    let is_likely = match error.kind() {
        ErrorKind::NotFound => true,
        // A key without the grant is not told that the bucket is missing, and a mere mirror has no S3 port.
        ErrorKind::Unauthorized | ErrorKind::InvalidInput => name.matches('/').count() <= 1,
        _ => false,
    };
    if !is_likely {
        return error;
    }
    let text = format!("{error}; for a model of a hub, write hf://{name}");
    Error::new(error.kind(), text)
}

/// Ranks files by how well they prove access to a repository.
fn witness_rank(file: &FileEntry) -> impl Ord + use<> {
    let name = file.name.to_ascii_lowercase();
    let may_be_in_card = [".md", ".png", ".jpg", ".jpeg", ".gif", ".svg", ".webp"]
        .iter()
        .any(|end| name.ends_with(end));
    // The more likely a file is public, the less it proves, however large it is.
    let secrecy = match &*name {
        "readme.md" => 0,
        _ if name.starts_with("license") => 1,
        _ if may_be_in_card => 2,
        _ => 3,
    };
    // While its hub is down, a mirror knows only the files that it has served, and nearly every load reads this one.
    (name == "config.json", secrecy, file.size)
}

async fn try_all<T>(
    requests: impl stream::Stream<Item = impl Future<Output = Result<T, Error>>>,
) -> Result<Vec<T>, Error> {
    requests.buffer_unordered(LOOKUPS).try_collect().await
}

fn listed(name: &str, path: String, size: u64, etag: String, modified_at: SystemTime) -> Listed {
    let entry = FileEntry {
        name: name.to_owned(),
        path,
        size,
        etag,
        digest: None,
    };
    Listed { entry, modified_at }
}

fn files_of(prefix: &str, objects: Vec<(String, ObjectInfo)>) -> BTreeMap<String, Listed> {
    let files = objects.into_iter().map(|(name, info)| {
        let path = format!("{prefix}{name}");
        let file = listed(&name, path, info.size, info.etag, info.modified_at);
        (name, file)
    });
    files.collect()
}

async fn list_origin(origin: &dyn Origin, prefix: &str) -> Result<Listing, Error> {
    let files = origin.list(prefix).await.map_err(of_origin)?;
    check_count(files.len())?;
    let files = files.into_iter().filter_map(|file| {
        let name = file.path.strip_prefix(prefix)?.to_owned();
        let file = listed(&name, file.path, file.size, file.etag, file.modified_at);
        Some((name, file))
    });
    Ok(Listing {
        files: files.collect(),
        ..Listing::default()
    })
}
