//! Reduces a listing to one save of the Python package in each directory. Does no I/O.
//!
//! The package commits a save in one of two ways:
//!
//! - A **model** has shards with new names each time. Its index is written last, and records them and the hashes
//!   of its other files. Those carry the metadata [`SAVED_BY`].
//! - Any **other directory** keeps its names. It gets [`GUARD`] first, and [`MANIFEST`] last. While it is being
//!   replaced, it has no manifest, and [`SPARE`] has a complete save.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::SystemTime,
};

use serde::Deserialize;

use super::manifest::{Digest, FileEntry, is_hex};
use crate::error::{Error, ErrorKind};

pub(super) const INDEX: &str = "model.safetensors.index.json";
pub(super) const MANIFEST: &str = ".manifest.json";
pub(super) const SAVED_BY: &str = "saved-by";
const GUARD: &str = ".requires-manifest";
const SPARE: &str = ".spare/";
const SINGLE_FILE: &str = "model.safetensors";

/// The size up to which an index or a manifest is read. It suffices for 500,000 tensors.
const MAX_COMMIT_BYTES: u64 = 100_000_000;

/// A file with the time of its last write.
pub(super) struct Listed {
    pub(super) entry: FileEntry,
    pub(super) modified_at: SystemTime,
}

/// The files of a source by name, and what is known about their saves.
#[derive(Default)]
pub(super) struct Listing {
    pub(super) files: BTreeMap<String, Listed>,
    pub(super) missing: BTreeSet<String>,
    /// Files that a model's index does not record. They belong to another save if they carry [`SAVED_BY`].
    pub(super) doubtful: BTreeSet<String>,
}

/// The contents of the file that commits a save. Its names are relative to its own directory.
pub(super) enum CommitFile {
    Index {
        shards: BTreeSet<String>,
        /// `None` unless the package wrote the index.
        hashes: Option<BTreeMap<String, String>>,
    },
    Manifest(Vec<String>),
}

impl CommitFile {
    /// Parses the file `name`. Returns `None` if it is only some file with such a name.
    pub(super) fn parse(name: &str, bytes: &[u8]) -> Option<Self> {
        #[derive(Deserialize)]
        struct Index {
            weight_map: BTreeMap<String, String>,
            #[serde(default)]
            metadata: Metadata,
        }
        #[derive(Default, Deserialize)]
        struct Metadata {
            infinicache_files: Option<BTreeMap<String, String>>,
        }
        #[derive(Deserialize)]
        struct Manifest {
            id: String,
            files: Vec<String>,
        }
        if split(name).1 == INDEX {
            let index: Index = serde_json::from_slice(bytes).ok()?;
            Some(Self::Index {
                shards: index.weight_map.into_values().collect(),
                hashes: index.metadata.infinicache_files,
            })
        } else {
            let Manifest { id, files } = serde_json::from_slice(bytes).ok()?;
            is_hex(&id, 32).then_some(Self::Manifest(files))
        }
    }

    /// Returns the names of the save's files, if they are all recorded.
    pub(super) fn names(&self) -> Option<Vec<&String>> {
        match self {
            Self::Index { shards, hashes } => {
                Some(shards.iter().chain(hashes.as_ref()?.keys()).collect())
            }
            Self::Manifest(names) => Some(names.iter().collect()),
        }
    }
}

/// Splits a name after its last slash.
fn split(name: &str) -> (&str, &str) {
    name.split_at(name.rfind('/').map_or(0, |slash| slash + 1))
}

/// Returns whether a file has the name of one of the package's shards.
fn is_shard(file: &str) -> bool {
    let stem = file.strip_suffix(".safetensors").unwrap_or_default();
    matches!(Vec::from_iter(stem.split('-'))[..], ["model", save, _, "of", _] if is_hex(save, 12))
}

impl Listing {
    /// Returns the files that [`Self::keep_one_save`] needs. Other models cost no read.
    pub(super) fn commit_files(&self) -> Vec<FileEntry> {
        let is_needed = |entry: &&FileEntry| match split(&entry.name) {
            (_, MANIFEST) => true,
            (directory, INDEX) => {
                let weights = self.weights_in(directory);
                weights.is_empty() || weights.iter().any(|file| is_shard(file))
            }
            _ => false,
        };
        let entries = self.files.values().map(|listed| &listed.entry);
        let small = entries.filter(|entry| entry.size <= MAX_COMMIT_BYTES);
        small.filter(is_needed).cloned().collect()
    }

    /// Removes what belongs to unfinished or replaced saves. An unfinished subdirectory is left out.
    ///
    /// # Errors
    ///
    /// Fails if the source's own directory is unfinished.
    pub(super) fn keep_one_save(
        &mut self,
        commits: &BTreeMap<String, CommitFile>,
    ) -> Result<(), Error> {
        let directories_with = |listing: &Self, is_sign: &dyn Fn(&str) -> bool| {
            let names = listing.files.keys().filter(|name| is_sign(name));
            BTreeSet::from_iter(names.map(|name| split(name).0.to_owned()))
        };
        let is_commit = |name: &str, file| split(name).1 == file && commits.contains_key(name);
        let is_guard = |name: &str| split(name).1 == GUARD || is_commit(name, MANIFEST);
        for directory in directories_with(self, &is_guard) {
            if !directory.ends_with(SPARE) {
                self.follow_manifest(&directory, commits)?;
            }
        }
        let is_of_model = |name: &str| is_shard(split(name).1) || is_commit(name, INDEX);
        // Parents come first, so that the model in a subdirectory has the last word on its files.
        for directory in directories_with(self, &is_of_model) {
            self.follow_index(&directory, commits)?;
        }
        Ok(())
    }

    fn follow_manifest(
        &mut self,
        directory: &str,
        commits: &BTreeMap<String, CommitFile>,
    ) -> Result<(), Error> {
        let spare = format!("{directory}{SPARE}");
        let mut spares = self.remove_below(&spare);
        let manifest_of = |directory: &str| commits.get(&format!("{directory}{MANIFEST}"));
        match (manifest_of(directory), manifest_of(&spare)) {
            (Some(CommitFile::Manifest(names)), _) => self.require(directory, names),
            (_, Some(CommitFile::Manifest(names))) => {
                for name in names {
                    let visible = format!("{directory}{name}");
                    self.files.remove(&visible);
                    if let Some(mut listed) = spares.remove(&format!("{spare}{name}")) {
                        listed.entry.name.clone_from(&visible);
                        self.files.insert(visible, listed);
                    }
                }
                self.require(directory, names);
            }
            _ => return self.leave_out(directory),
        }
        for file in [GUARD, MANIFEST] {
            self.files.remove(&format!("{directory}{file}"));
        }
        Ok(())
    }

    fn follow_index(
        &mut self,
        directory: &str,
        commits: &BTreeMap<String, CommitFile>,
    ) -> Result<(), Error> {
        let index = format!("{directory}{INDEX}");
        let weights = self.weights_in(directory);
        let commit = commits.get(&index);
        let is_indexed = |file: &String| match commit {
            Some(CommitFile::Index { shards, .. }) => shards.contains(file),
            _ => false,
        };
        if !self.files.contains_key(&index) && weights.iter().all(|file| is_shard(file)) {
            return self.leave_out(directory);
        }
        for orphan in weights.iter().filter(|it| is_shard(it) && !is_indexed(it)) {
            self.files.remove(&format!("{directory}{orphan}"));
        }
        let Some(CommitFile::Index {
            shards,
            hashes: Some(hashes),
        }) = commit
        else {
            return Ok(());
        };
        self.require(directory, shards.iter().chain(hashes.keys()));

        // A save deletes this file just after its commit, and transformers would prefer it to the index.
        let single = format!("{directory}{SINGLE_FILE}");
        let time_of = |name| self.files.get(name).map(|listed| listed.modified_at);
        if time_of(&single) <= time_of(&index) {
            self.files.remove(&single);
        }
        // A save of weights alone keeps the files of the one before.
        if hashes.is_empty() {
            return Ok(());
        }
        for name in self.names_below(directory) {
            let relative = &name[directory.len()..];
            if let Some(hash) = hashes.get(relative)
                && let Some(listed) = self.files.get_mut(&name)
            {
                listed.entry.digest = Some(Digest::Saved(hash.clone()));
            } else if name != index && !shards.contains(relative) {
                self.doubtful.insert(name);
                continue;
            }
            self.doubtful.remove(&name);
        }
        Ok(())
    }

    fn require<'a>(&mut self, directory: &str, names: impl IntoIterator<Item = &'a String>) {
        let names = names.into_iter().map(|name| format!("{directory}{name}"));
        self.missing
            .extend(names.filter(|name| !self.files.contains_key(name)));
    }

    fn leave_out(&mut self, directory: &str) -> Result<(), Error> {
        if directory.is_empty() {
            let text = "the save of this directory is in progress, or was interrupted";
            return Err(Error::new(ErrorKind::NotFound, text));
        }
        self.remove_below(directory);
        Ok(())
    }

    fn names_below(&self, directory: &str) -> Vec<String> {
        let names = self
            .files
            .range(directory.to_owned()..)
            .map(|(name, _)| name);
        let below = names.take_while(|name| name.starts_with(directory));
        below.cloned().collect()
    }

    fn remove_below(&mut self, directory: &str) -> BTreeMap<String, Listed> {
        let names = self.names_below(directory).into_iter();
        names
            .filter_map(|it| self.files.remove_entry(&it))
            .collect()
    }

    /// Returns the safetensors files that are directly in `directory`.
    fn weights_in(&self, directory: &str) -> Vec<String> {
        let names = self.names_below(directory).into_iter();
        let files = names.map(|name| name[directory.len()..].to_owned());
        let is_weights = |file: &String| file.ends_with(".safetensors") && !file.contains('/');
        files.filter(is_weights).collect()
    }
}
