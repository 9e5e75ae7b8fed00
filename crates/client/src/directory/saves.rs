//! Reduces a listing to one save of the Python package in each directory, by the [rules](super::save_rules) of a save.
//! Does no I/O.

use std::collections::{BTreeMap, BTreeSet};

pub(super) use super::save_rules::{CommitFile, GUARD, INDEX, MANIFEST, SPARE};
use super::{
    indexes::MAX_INDEX_BYTES,
    manifest::{Digest, FileEntry, OtherSaves},
    save_rules::{SINGLE_FILE, mark::place_of, names::save_of},
    weights::EntryPoint,
};
use crate::error::{Error, ErrorKind};

/// The files of a source by name, and what is known about their saves.
#[derive(Default)]
pub(super) struct Listing {
    pub(super) files: BTreeMap<String, FileEntry>,
    pub(super) missing: BTreeSet<String>,
    /// The files that a model's index does not record, and that are left out if another save has written them.
    pub(super) doubtful: BTreeMap<String, OtherSaves>,
    /// True if no index records the files of the source's own model, which therefore must not lose a file in that way.
    pub(super) is_plain_model: bool,
    /// True if a file that is not listed has been deleted, and not evicted.
    pub(super) is_exhaustive: bool,
    /// True if it has only the files that a save has recorded, because the bucket cannot be listed.
    pub(super) is_recalled: bool,
}

/// Splits a name after its last slash.
fn split(name: &str) -> (&str, &str) {
    name.split_at(name.rfind('/').map_or(0, |slash| slash + 1))
}

/// Returns whether a file has the name of one of the package's shards.
fn is_shard(file: &str) -> bool {
    save_of(file).is_some()
}

/// Returns the error for a source whose own directory has no complete save.
pub(super) fn interrupted() -> Error {
    let text = "the save of this directory is in progress, or was interrupted";
    Error::new(ErrorKind::NotFound, text)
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
        let small = self
            .files
            .values()
            .filter(|entry| entry.size <= MAX_INDEX_BYTES);
        small.filter(is_needed).cloned().collect()
    }

    /// Removes what belongs to unfinished or replaced saves. A subdirectory whose manifest is missing is left out.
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
                    if let Some(mut file) = spares.remove(&format!("{spare}{name}")) {
                        file.name.clone_from(&visible);
                        self.files.insert(visible, file);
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
        // Weights in another format may have been uploaded over the leftovers of a save.
        let is_other_model =
            |name: &String| !name.contains('/') && EntryPoint::parse(name).is_some();
        if directory.is_empty()
            && !self.files.contains_key(&index)
            && weights.iter().all(|file| is_shard(file))
            && !self.files.keys().any(is_other_model)
        {
            return Err(interrupted());
        }
        let mut ids = Vec::new();
        for orphan in weights.iter().filter(|file| !is_indexed(file)) {
            if let Some(id) = save_of(orphan) {
                self.files.remove(&format!("{directory}{orphan}"));
                ids.push(id.to_owned());
            }
        }
        ids.dedup();

        let single = format!("{directory}{SINGLE_FILE}");
        let save = match (commit, self.files.get(&single)) {
            (
                Some(
                    commit @ CommitFile::Index {
                        shards,
                        hashes: Some(hashes),
                        replaces,
                    },
                ),
                file,
            ) => {
                match (replaces, file) {
                    (_, None) => Some((shards, hashes)),
                    // Another tool has added weights, which transformers prefers to the index.
                    (None, Some(_)) => None,
                    (Some(_), Some(file)) if commit.replaces(&file.etag) => {
                        self.files.remove(&single);
                        Some((shards, hashes))
                    }
                    (Some(_), Some(_)) => return self.leave_out(directory),
                }
            }
            _ => None,
        };
        let (shards, hashes) = save.unzip();
        self.require(directory, shards.into_iter().flatten());
        self.require(directory, hashes.into_iter().flat_map(BTreeMap::keys));

        // Up to release 0.4, a save of weights alone does not record the files that it keeps.
        let hashes = hashes.filter(|hashes| !hashes.is_empty());
        self.is_plain_model |= directory.is_empty() && hashes.is_none();
        for name in self.names_below(directory) {
            let relative = &name[directory.len()..];
            let file = self.files.get_mut(&name).expect("it has just been listed");
            let others = OtherSaves {
                ids: ids.clone(),
                place: hashes.map(|_| place_of(&file.path, relative)),
            };
            if let Some(hash) = hashes.and_then(|hashes| hashes.get(relative)) {
                file.digest = Some(Digest::Saved(hash.clone()));
                file.other_saves = Some(others);
            } else if shards.is_some_and(|shards| name == index || shards.contains(relative)) {
                file.other_saves = Some(OtherSaves::default());
            } else {
                if others != OtherSaves::default() {
                    self.doubtful.insert(name, others);
                }
                continue;
            }
            self.doubtful.remove(&name);
        }
        Ok(())
    }

    /// Records that these files of a save must be present in their listed versions.
    fn require<'a>(&mut self, directory: &str, names: impl IntoIterator<Item = &'a String>) {
        for name in names.into_iter().map(|name| format!("{directory}{name}")) {
            match self.files.get_mut(&name) {
                Some(file) => _ = file.other_saves.get_or_insert_default(),
                None => _ = self.missing.insert(name),
            }
        }
    }

    fn leave_out(&mut self, directory: &str) -> Result<(), Error> {
        if directory.is_empty() {
            return Err(interrupted());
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

    fn remove_below(&mut self, directory: &str) -> BTreeMap<String, FileEntry> {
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
