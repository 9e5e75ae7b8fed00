//! Chooses the version of a source and its files, with the caller's credentials.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use futures_util::{FutureExt, StreamExt, TryStreamExt, future, stream};
use infinicache_host::boxed;

use super::{
    hub::Hub,
    manifest::{Commit, FileEntry, Manifest, check_count},
    name::{Repository, is_relative_path},
    options::{Event, Origin},
    record::is_reserved,
    saves::{CommitFile, INDEX, Listing, MANIFEST},
    source::{Place, Source, is_outage, of_origin},
    tree::{normalize, parents, split},
    weights::may_be_weights,
};
use crate::{
    buckets::{object_info::ObjectInfo, options::ListOptions},
    error::{Error, ErrorKind},
};

/// The number of concurrent lookups.
pub(super) const LOOKUPS: usize = 16;

/// A version of a source.
pub(super) struct Resolved {
    pub(super) manifest: Manifest,
    /// The files that are not wanted, but may be the [successors](super::successors) of a directory's weights.
    pub(super) other_weights: Vec<FileEntry>,
    /// The names of the [missing](Manifest::missing) files that are not wanted.
    pub(super) other_missing: Vec<String>,
    /// Whether a directory should lose the files that this version lacks.
    pub(super) may_remove: bool,
}

/// The names of the files that a directory has: those that may be weights, and all that the patterns do not select.
type Earlier<'a> = &'a BTreeSet<String>;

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
        let resolved = self.resolve_with(&BTreeSet::new()).await;
        resolved.map(|resolved| resolved.manifest)
    }

    /// Like [`Self::resolve`], and also selects the `earlier` files.
    pub(super) async fn resolve_with(&self, earlier: Earlier<'_>) -> Result<Resolved, Error> {
        if !self.is_on_fallback() {
            match self.resolve_once(earlier).boxed().await {
                Err(error) => self.fall_back(error)?,
                // A manifest takes all its versions from one side.
                Ok(_) if self.is_on_fallback() => {}
                resolved => return resolved,
            }
        }
        self.resolve_once(earlier).boxed().await
    }

    /// Returns whether the source is a whole repository that has `commit`.
    pub(super) async fn has_commit(&self, commit: &str) -> Result<bool, Error> {
        if self.hub().is_none_or(|(at, _)| !at.path.is_empty()) {
            return Ok(false);
        }
        match self.describe(Some(commit)).await {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            described => described.map(|_| true),
        }
    }

    /// Returns the commit that an `hf://` source names now, with a single request.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::InvalidInput`] for a bucket. Everyone may describe a gated repository.
    pub async fn commit(&self) -> Result<Commit, Error> {
        self.describe(None).await
    }

    /// Describes the source's own revision, or another one.
    async fn describe(&self, other: Option<&str>) -> Result<Commit, Error> {
        loop {
            let is_from_fallback = self.is_on_fallback();
            let Some((repository, hub)) = self.hub() else {
                return Err(Error::new(
                    ErrorKind::InvalidInput,
                    "a bucket has no commits",
                ));
            };
            let mut at = repository.clone();
            other.inspect(|other| (*other).clone_into(&mut at.revision));
            match hub.revision(&at).await {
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
    async fn resolve_once(&self, earlier: Earlier<'_>) -> Result<Resolved, Error> {
        match (self.place(), self.hub()) {
            (Place::Bucket { prefix, fallback }, _) => {
                let listing = match fallback {
                    Some(origin) if self.is_on_fallback() => list_origin(&**origin, prefix).await?,
                    _ => self.list_or_recall(prefix).await?,
                };
                self.resolve_listing(prefix, listing, earlier).await
            }
            (_, Some((repository, hub))) => self.resolve_repository(repository, hub, earlier).await,
            (Place::Hub { .. }, None) => unreachable!("a repository has a mirror"),
        }
    }

    async fn resolve_repository(
        &self,
        at: &Repository,
        hub: &Hub,
        earlier: Earlier<'_>,
    ) -> Result<Resolved, Error> {
        let revision = hub.revision(at).await?;
        let scope = self
            .patterns()
            .scope(earlier.iter().map(|name| split(name).0));
        let files = hub.list(at, &revision, &scope).await?;
        if files.is_empty() && !scope.is_empty() {
            let text = format!("the repository has no file at or below {scope:?}");
            return Err(Error::new(ErrorKind::NotFound, text));
        }
        let url = at.url_at(&revision.commit);
        let resolved = Resolved {
            may_remove: true,
            ..self.select(url, files, Vec::new(), earlier)?
        };
        // Everyone may list a gated repository and read its model card, so only another file proves access.
        if let Some(witness) = resolved
            .manifest
            .files
            .iter()
            .max_by_key(|file| witness_rank(file))
        {
            hub.check_access(witness).await?;
        }
        Ok(resolved)
    }

    async fn resolve_listing(
        &self,
        prefix: &str,
        mut listing: Listing,
        earlier: Earlier<'_>,
    ) -> Result<Resolved, Error> {
        let is_wanted = |name: &String| {
            let name = normalize(name);
            self.patterns().selects(&name) || earlier.contains(&name)
        };
        // A listing may be newer or older than the version that the cache serves, until its `ttl` ends.
        if self.has_seen_change() && !self.is_on_fallback() {
            let mut names = Vec::from_iter(listing.files.keys().cloned());
            names.retain(|name| !is_marker(name) && (is_wanted(name) || name.ends_with(".json")));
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

        // A fallback has no marks.
        let mut names = listing.files_with_needed_marks(is_wanted);
        names.retain(|name| !is_marker(name) && !self.is_on_fallback());
        let marked = self.stat_all(prefix, names).await?.into_iter();
        listing.follow_marks(&marked.map(|(name, info)| (name, info.metadata)).collect())?;

        let url = format!("infinicache://{}", prefix.trim_end_matches('/'));
        let files = listing.files.into_values().collect();
        Ok(Resolved {
            may_remove: listing.is_exhaustive || self.deletes() && !listing.is_recalled,
            ..self.select(url, files, Vec::from_iter(listing.missing), earlier)?
        })
    }

    /// Returns the wanted ones of all `files` of a version, as one that removes nothing.
    fn select(
        &self,
        url: String,
        mut files: Vec<FileEntry>,
        missing: Vec<String>,
        earlier: Earlier<'_>,
    ) -> Result<Resolved, Error> {
        // Git has no markers and no odd names, so a hub that lists one is refused later.
        let mut directories = match self.place() {
            Place::Bucket { .. } => take_markers(&mut files),
            Place::Hub { .. } => BTreeSet::new(),
        };
        // People upload directories that have been fetched.
        files.retain(|file| !is_reserved(&file.name));
        // Of two keys with one name, the plain one comes last.
        files.sort_by(|one, other| {
            (&one.name, Reverse(one.path.len())).cmp(&(&other.name, Reverse(other.path.len())))
        });
        let mut manifest = Manifest {
            url,
            is_from_fallback: self.is_on_fallback(),
            files,
            missing: Vec::new(),
            directories: Vec::new(),
        };
        if !manifest
            .files
            .iter()
            .any(|file| self.patterns().selects(&file.name))
        {
            let text = match manifest.files.len() {
                0 => "no such directory; if this is a file, name its directory, and select the file with an include pattern"
                    .to_owned(),
                found => format!("the patterns select none of the directory's {found} files"),
            };
            return Err(Error::new(ErrorKind::NotFound, text));
        }
        directories.retain(|name| {
            let marker = format!("{name}/");
            let is_free = parents(&marker).all(|it| manifest.find(it).is_none());
            is_free
                && is_relative_path(name)
                && !is_reserved(name)
                && self.patterns().selects(&marker)
        });
        manifest.directories = Vec::from_iter(directories);

        let is_wanted = |name: &String| self.patterns().selects(name) || earlier.contains(name);
        let others = manifest.files.extract_if(.., |file| !is_wanted(&file.name));
        let other_weights = others.filter(|file| may_be_weights(&file.name)).collect();
        let (missing, other_missing) = missing.into_iter().partition(is_wanted);
        manifest.missing = missing;
        Ok(Resolved {
            manifest,
            other_weights,
            other_missing,
            may_remove: false,
        })
    }

    /// Lists a prefix. While its origin is down, a write-back bucket cannot, but still serves what was saved.
    async fn list_or_recall(&self, prefix: &str) -> Result<Listing, Error> {
        match self.list(prefix).await {
            Err(error) if is_outage(&error) => {
                let recalls = [INDEX, MANIFEST].map(|name| self.recall(prefix, name).boxed());
                let Ok((files, _)) = future::select_ok(recalls).await else {
                    return Err(error);
                };
                self.report(Event::Unlisted(&error));
                Ok(Listing {
                    files: files_of(prefix, files),
                    is_recalled: true,
                    ..Listing::default()
                })
            }
            Err(error) if !self.has_scheme() => Err(suggest_hub(prefix, error)),
            listing => listing,
        }
    }

    async fn list(&self, prefix: &str) -> Result<Listing, Error> {
        let (bucket, start) = self.locate(prefix);
        let mut pages = bucket.pages(ListOptions::default().prefix(start));
        let mut listing = Listing {
            is_exhaustive: true,
            ..Listing::default()
        };
        while let Some(page) = pages.try_next().await? {
            let named = |info: ObjectInfo| Some((info.key.strip_prefix(start)?.to_owned(), info));
            let objects = page.objects.into_iter().filter_map(named).collect();
            listing.files.extend(files_of(prefix, objects));
            listing.is_exhaustive &= page.is_exhaustive;
            check_count(listing.files.len())?;
        }
        Ok(listing)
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

fn is_marker(name: &str) -> bool {
    name.is_empty() || name.ends_with('/')
}

/// Normalizes the names of `files`, and removes the objects that stand for directories. Returns those directories.
fn take_markers(files: &mut Vec<FileEntry>) -> BTreeSet<String> {
    let mut directories = BTreeSet::new();
    files.retain_mut(|file| {
        let is_marker = is_marker(&file.name);
        file.name = normalize(&file.name);
        directories.extend(is_marker.then(|| file.name.clone()));
        !is_marker
    });
    // Some tools write a marker without its slash.
    let used = BTreeSet::from_iter(files.iter().flat_map(|file| parents(&file.name)));
    let is_bare = |file: &&FileEntry| file.size == 0 && used.contains(&*file.name);
    let bare = BTreeSet::from_iter(files.iter().filter(is_bare).map(|file| file.path.clone()));
    files.retain(|file| !bare.contains(&file.path));
    directories
}

fn files_of(prefix: &str, objects: Vec<(String, ObjectInfo)>) -> BTreeMap<String, FileEntry> {
    let files = objects.into_iter().map(|(name, info)| {
        let file = FileEntry::new(&name, format!("{prefix}{name}"), info.size, info.etag);
        (name, file)
    });
    files.collect()
}

async fn list_origin(origin: &dyn Origin, prefix: &str) -> Result<Listing, Error> {
    let files = origin.list(prefix).await.map_err(of_origin)?;
    check_count(files.len())?;
    let files = files.into_iter().filter_map(|file| {
        let name = file.path.strip_prefix(prefix)?.to_owned();
        let file = FileEntry::new(&name, file.path, file.size, file.etag);
        Some((name, file))
    });
    Ok(Listing {
        // It is not exhaustive, because it lacks the unflushed files of a write-back bucket.
        files: files.collect(),
        ..Listing::default()
    })
}
