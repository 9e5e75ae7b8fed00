//! Looks up what a save replaces. The [rule](Replacement) for weights is that of an upload.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::TryStreamExt;
use infinicache_host::boxed;

use super::{
    change::Change,
    commit_file::{CommitFile, StoredManifest, kept_files},
    mark::{Mark, WeightsVersion, place_of},
    names::{GUARD, INDEX, MANIFEST, SINGLE_FILE, SPARE, is_inside, save_of},
};
use crate::{
    buckets::{
        handle::{Bucket, BucketClient},
        object_info::ObjectInfo,
        options::ListOptions,
    },
    directory::{
        digest::sha256,
        indexes::MAX_INDEX_BYTES,
        manifest::check_count,
        replacement::{Models, Replacement, families_in},
        weights::{EntryPoint, is_index, join},
    },
    error::{Error, ErrorKind},
    tasks::blocking,
};

/// The contents of a directory before a save to it. All names are relative to the directory.
#[derive(Debug, Default)]
pub struct EarlierSave {
    /// Whether the files of the earlier save become part of the new one.
    pub(super) keeps_files: bool,
    /// The files that go. The shards of a save in progress are in no index, and so not among them.
    pub(super) replaced: BTreeSet<String>,
    /// The hashes of the files that become part of a model's new index.
    pub(super) kept: BTreeMap<String, String>,
    /// The ETag of the single file, if there may be one that goes.
    pub(super) single_etag: Option<String>,
    /// The IDs of the other saves that have shards there, unless the lookup has failed.
    pub(super) saves: Option<BTreeSet<String>>,
    pub(super) weights: Option<WeightsVersion>,
    pub(super) folder: Folder,
    /// True if the save overwrites a file of a model whose index has no hash of it.
    pub(super) overwrites_unrecorded: bool,
    rivals: Vec<String>,
}

/// What a [`FolderSave`](super::FolderSave) has left in a directory.
#[derive(Debug, Default)]
pub(super) enum Folder {
    #[default]
    Absent,
    /// A manifest with all its files.
    Complete(ManifestFile),
    /// A save that was interrupted, has lost a file, or cannot be read.
    Incomplete {
        /// The manifest that has lost a file. Without marks, readers still accept it.
        manifest: Option<ManifestFile>,
        /// Its guard, its manifest and its spare.
        leftovers: Vec<String>,
        /// The files that it was to take over from the save before it.
        kept: BTreeSet<String>,
    },
}

/// A manifest, with the metadata that its object keeps when a save amends it.
#[derive(Debug)]
pub(super) struct ManifestFile {
    pub(super) manifest: StoredManifest,
    pub(super) metadata: BTreeMap<String, String>,
}

impl Folder {
    /// Returns the files that the next save can take over.
    pub(super) fn files(&self) -> Option<&BTreeSet<String>> {
        match self {
            Self::Absent => None,
            Self::Complete(file) => Some(&file.manifest.files),
            Self::Incomplete { kept, .. } => Some(kept),
        }
    }
}

impl EarlierSave {
    /// Returns what a save must assume if the lookup fails. The cache may still serve the `manifest`.
    pub fn unknown(keeps_files: bool, manifest: Option<&[u8]>) -> Self {
        let folder = match manifest.map(StoredManifest::parse) {
            Some(Some(manifest)) => Folder::Complete(ManifestFile {
                manifest,
                metadata: BTreeMap::new(),
            }),
            // It is only some file with that name.
            Some(None) => Folder::Absent,
            // A manifest that cannot be amended would lead readers to the old weights.
            None => Folder::Incomplete {
                manifest: None,
                leftovers: vec![format!("{SPARE}{MANIFEST}"), MANIFEST.into(), GUARD.into()],
                kept: BTreeSet::new(),
            },
        };
        Self {
            keeps_files,
            folder,
            // No file has this ETag. So if there is a single file, readers refuse the directory until it is deleted.
            single_etag: Some(String::new()),
            ..Self::default()
        }
    }

    /// Looks at `directory`, to which a save writes the files `written`. With `keeps_files`, the files of the earlier
    /// save of the same kind become part of this one, other than the replaced weights.
    ///
    /// It lists only the directory itself and those that get weights, because a run may have millions of files below.
    ///
    /// # Errors
    ///
    /// Fails if the cache or the bucket's origin cannot say which files exist.
    #[boxed]
    pub async fn find(
        client: &BucketClient,
        directory: &str,
        written: &BTreeSet<String>,
        keeps_files: bool,
    ) -> Result<Self, Error> {
        let path = format!("{directory}/");
        let (bucket, prefix) = path.split_once('/').expect("it ends with a slash");
        let mut stored = Stored {
            bucket: client.bucket(bucket),
            path: &path,
            prefix,
            files: BTreeMap::new(),
        };
        let directories = families_in(written).map(|family| join(&family.directory, ""));
        for directory in BTreeSet::from_iter(directories.chain([String::new()])) {
            let files = stored.list(ListOptions::default().delimiter("/"), &directory);
            let files = files.await?;
            stored.files.extend(files);
        }

        let files = stored.files.iter();
        let versions = files.map(|(name, file)| (&**name, file.size, &*file.etag));
        let others = stored.files.keys().filter(|name| !written.contains(*name));
        let saves = others.filter_map(|name| Some(save_of(name)?.to_owned()));
        let mut earlier = Self {
            keeps_files,
            saves: Some(saves.collect()),
            weights: Some(WeightsVersion::of(versions)),
            folder: stored.folder().await?,
            ..Self::default()
        };
        let index = earlier.find_weights(&stored, written).await?;
        let hashes = match index {
            Some(CommitFile::Index { save, .. }) => save.hashes.unwrap_or_default(),
            _ => BTreeMap::new(),
        };
        // Only the save of a model takes over or deletes the files of the earlier one, and needs a reason for a guard.
        if !written.iter().any(|name| save_of(name).is_some()) {
            return Ok(earlier);
        }
        if stored
            .files
            .keys()
            .any(|name| EntryPoint::parse(name).is_some())
        {
            let unrecorded = written
                .iter()
                .filter(|name| *name != INDEX && !hashes.contains_key(*name));
            let (nested, listed): (Vec<_>, Vec<_>) =
                unrecorded.cloned().partition(|name| name.contains('/'));
            earlier.overwrites_unrecorded = listed
                .iter()
                .any(|name| stored.files.contains_key(name) && save_of(name).is_none())
                || !stored.stat_all(nested.into_iter()).await?.is_empty();
        }
        if !hashes.is_empty() {
            earlier.find_files(&stored, written, hashes).await?;
        }
        Ok(earlier)
    }

    /// Finds the weights that go, and those that stay in the way. Returns the earlier [`INDEX`], if that is replaced.
    async fn find_weights(
        &mut self,
        stored: &Stored<'_>,
        written: &BTreeSet<String>,
    ) -> Result<Option<CommitFile>, Error> {
        let mut replacement = Replacement::default();
        let mut commit = None;
        for (name, file) in stored.files.iter().filter(|(name, _)| is_index(name)) {
            let indexes = if written.contains(name) {
                &mut replacement.before
            } else {
                &mut replacement.after
            };
            let bytes = stored.read(file).await?.unwrap_or_default();
            indexes.add(name, &bytes);
            if name == INDEX {
                commit = CommitFile::parse(INDEX, &bytes);
            }
        }
        // A save has all shards of its indexes.
        let mut models = Models::new();
        for name in written {
            if let Some(entry) = EntryPoint::parse(name) {
                models.entry(entry.family).or_default().push(name);
            }
        }
        // An index may have shards in a subdirectory that has not been listed.
        let may_exist = |name: &str| stored.files.contains_key(name) || name.contains('/');
        self.replaced = replacement.replaced(&models, |name, _| {
            !written.contains(name) && may_exist(name)
        });
        if self.replaced.contains(SINGLE_FILE) {
            self.single_etag = Some(stored.files[SINGLE_FILE].etag.clone());
        }
        let remaining = stored.files.keys().chain(written);
        let remaining = remaining.filter(|name| !self.replaced.contains(*name));
        self.rivals = Vec::from_iter(replacement.rivals(written, &remaining.cloned().collect()));
        Ok(commit.filter(|_| written.contains(INDEX) || self.replaced.contains(INDEX)))
    }

    /// Finds which of the files with these `hashes` in the earlier index are kept, and which go.
    async fn find_files(
        &mut self,
        stored: &Stored<'_>,
        written: &BTreeSet<String>,
        hashes: BTreeMap<String, String>,
    ) -> Result<(), Error> {
        // Anyone may have written the index. It has no say outside of its directory.
        let names = hashes.keys().filter(|name| is_inside(name)).cloned();
        let found = stored.stat_all(names.chain([INDEX.to_owned()])).await?;
        let has_marks = found.values().any(|it| Mark::of(&it.metadata).is_some());
        for (name, file) in found {
            let is_decided = written.contains(&name) || self.replaced.contains(&name);
            let Some(recorded) = hashes.get(&name).filter(|_| !is_decided) else {
                continue;
            };
            if self.keeps_files {
                // A person or an interrupted save may have replaced it since.
                let hash = stored.hash(&file).await?;
                self.kept
                    .insert(name, hash.unwrap_or_else(|| recorded.clone()));
                continue;
            }
            // What a person has stored or copied there is never deleted. Without marks, only the bytes tell.
            let is_as_saved = if has_marks {
                let place = place_of(&format!("{}{name}", stored.path), &name);
                Mark::is_at(&file.metadata, &place)
            } else {
                stored.hash(&file).await?.as_ref() == Some(recorded)
            };
            if is_as_saved {
                self.replaced.insert(name);
            }
        }
        Ok(())
    }

    /// Returns the weights that stay, although a loader might take them instead of the saved ones, or combine both.
    pub fn rivals(&self) -> &[String] {
        &self.rivals
    }

    /// Returns whether the directory may have a complete [`FolderSave`](super::FolderSave).
    pub fn may_have_manifest(&self) -> bool {
        self.saves.is_none() || self.has_manifest()
    }

    /// Returns whether it is known to have one.
    pub fn has_manifest(&self) -> bool {
        matches!(self.folder, Folder::Complete(..))
    }

    /// Returns the deletion of the replaced files, other than those that `is_deleted` already.
    pub(super) fn delete_replaced(
        &self,
        directory: &str,
        is_deleted: impl Fn(&str) -> bool,
    ) -> [Change; 2] {
        // Readers recognize the files of a replaced save by its shards, and an index must not outlive those.
        let names = self.replaced.iter().filter(|name| !is_deleted(name));
        let (shards, others): (Vec<_>, Vec<_>) = names
            .partition(|name| name.ends_with(".safetensors") && EntryPoint::parse(name).is_none());
        let path = |name| format!("{directory}{name}");
        [
            Change::delete(others.into_iter().map(path)),
            Change::delete_unordered(shards.into_iter().map(path)),
        ]
    }
}

/// A directory in a bucket.
struct Stored<'a> {
    bucket: Bucket,
    /// `BUCKET/PREFIX/`.
    path: &'a str,
    prefix: &'a str,
    /// The listed files, by name.
    files: BTreeMap<String, ObjectInfo>,
}

impl Stored<'_> {
    /// Returns the files that a listing of the subdirectory `below` has, by name.
    async fn list(
        &self,
        options: ListOptions,
        below: &str,
    ) -> Result<BTreeMap<String, ObjectInfo>, Error> {
        let options = options.prefix(format!("{}{below}", self.prefix));
        let mut pages = self.bucket.pages(options);
        let mut files = BTreeMap::new();
        while let Some(page) = pages.try_next().await? {
            let named = |it: ObjectInfo| Some((it.key.strip_prefix(self.prefix)?.to_owned(), it));
            files.extend(page.objects.into_iter().filter_map(named));
            check_count(files.len())?;
        }
        Ok(files)
    }

    /// Returns those of the files `names` that exist, with their metadata.
    async fn stat_all(
        &self,
        names: impl Iterator<Item = String>,
    ) -> Result<BTreeMap<String, ObjectInfo>, Error> {
        let names = Vec::from_iter(names);
        let keys = Vec::from_iter(names.iter().map(|name| format!("{}{name}", self.prefix)));
        let mut found = BTreeMap::new();
        for (name, result) in names.into_iter().zip(self.bucket.stat_many(&keys).await) {
            match result {
                Ok(file) => _ = found.insert(name, file),
                // An index may have a name that is too long for a key.
                Err(error)
                    if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidInput) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(found)
    }

    /// Returns the contents of `file`, unless it is too large or has just been deleted.
    async fn read(&self, file: &ObjectInfo) -> Result<Option<Bytes>, Error> {
        if file.size > MAX_INDEX_BYTES {
            return Ok(None);
        }
        // The cache may serve another version than a listing has, so this names none.
        match self.bucket.get_range(&file.key, None, ..).await {
            Ok((bytes, _)) => Ok(Some(bytes)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn hash(&self, file: &ObjectInfo) -> Result<Option<String>, Error> {
        let bytes = self.read(file).await?;
        blocking(move || Ok(bytes.map(|bytes| sha256(&bytes)))).await
    }

    async fn folder(&self) -> Result<Folder, Error> {
        let mut names = vec![GUARD.to_owned()];
        let mut incomplete = None;
        if let Some(file) = self.files.get(MANIFEST) {
            let bytes = self.read(file).await?.unwrap_or_default();
            if let Some(manifest) = StoredManifest::parse(&bytes) {
                let mut unlisted = manifest.files.clone();
                unlisted.retain(|name| !self.files.contains_key(name));
                unlisted.insert(MANIFEST.to_owned());
                let count = unlisted.len();
                let mut found = self.stat_all(unlisted.into_iter()).await?;
                let is_complete = found.len() == count;
                if let Some(file) = found.remove(MANIFEST) {
                    let file = ManifestFile {
                        manifest,
                        metadata: file.metadata,
                    };
                    if is_complete {
                        return Ok(Folder::Complete(file));
                    }
                    incomplete = Some(file);
                }
                names.push(MANIFEST.to_owned());
            }
        }
        if !names.iter().any(|name| self.files.contains_key(name)) {
            return Ok(Folder::Absent);
        }
        let spare = self.list(ListOptions::default(), SPARE).await?;
        let kept = match spare.get(&format!("{SPARE}{MANIFEST}")) {
            Some(file) => kept_files(&self.read(file).await?.unwrap_or_default()),
            None => BTreeSet::new(),
        };
        names.extend(spare.into_keys());
        Ok(Folder::Incomplete {
            manifest: incomplete,
            leftovers: names,
            kept: self.stat_all(kept.into_iter()).await?.into_keys().collect(),
        })
    }
}
