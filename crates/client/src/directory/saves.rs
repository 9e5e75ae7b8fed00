//! Reduces a listing to one save of the Python package in each directory, by the [rules](super::save_rules) of a save.
//! Does no I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
};

pub(super) use super::save_rules::{CommitFile, GUARD, INDEX, MANIFEST, SPARE};
use super::{
    indexes::MAX_INDEX_BYTES,
    manifest::{Digest, FileEntry, OtherSaves},
    replacement::families_in,
    save_rules::{
        SINGLE_FILE, SaveMetadata,
        mark::{Mark, WeightsVersion, place_of},
        names::save_of,
    },
    weights::EntryPoint,
};
use crate::error::{Error, ErrorKind};

/// The files of a source by name, and what is known about their saves.
#[derive(Default)]
pub(super) struct Listing {
    pub(super) files: BTreeMap<String, FileEntry>,
    pub(super) missing: BTreeSet<String>,
    /// What only the marks of files can decide.
    pub(super) questions: Vec<Question>,
    /// True if a file that is not listed has been deleted, and not evicted.
    pub(super) is_exhaustive: bool,
    /// True if it has only the files that a save has recorded, because the bucket cannot be listed.
    pub(super) is_recalled: bool,
}

/// The user metadata of some files, by their names.
type Marks = BTreeMap<String, BTreeMap<String, String>>;

/// A decision that needs marks. A directory with one whole save has none, and so costs no lookup.
pub(super) enum Question {
    /// Are the `absent` files of a commit file lost? A copy or an upload may have left them out on purpose.
    Lost {
        absent: Vec<String>,
        /// Names with their places. A mark on one shows that the save was written here.
        originals: Vec<(String, String)>,
    },
    /// Does the directory store marks, as one of the `witnesses` would show? If not, a `recorded` file without a mark
    /// may be of an interrupted save.
    HasMarks {
        recorded: Vec<String>,
        witnesses: Vec<String>,
    },
    /// Has a save that does not count written any of these files, which no index records?
    Leftovers(Vec<String>, Leftovers),
    /// An interrupted save has overwritten files beside a manifest. Does its `shard` have a mark? If not, nothing tells
    /// which files those are.
    Overwritten { directory: String, shard: String },
}

/// How to recognize the files of a save that is unfinished, or has been replaced with its files.
pub(super) struct Leftovers {
    directory: String,
    /// The saves in question.
    ids: BTreeSet<String>,
    /// The directory's weights, if a later write of weights makes a save's files ordinary.
    weights: Option<WeightsVersion>,
    /// Whether a file counts that does not say which weights it was written over.
    counts_undated: bool,
    /// Whether a mark of release 0.4 counts.
    counts_bare: bool,
    /// True if the model may need the file that was overwritten, so that it must not just be left out.
    is_fatal: bool,
}

impl Leftovers {
    fn include(&self, name: &str, metadata: &BTreeMap<String, String>) -> bool {
        match Mark::of(metadata) {
            None => false,
            Some(Mark::Bare) => self.counts_bare,
            Some(Mark::Placed { save, .. }) => {
                let weights = self.weights.as_ref();
                let is_later = weights.and_then(|weights| weights.predates(name, metadata));
                self.ids.contains(save) && is_later.unwrap_or(self.counts_undated)
            }
        }
    }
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
fn interrupted() -> Error {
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
    /// [`Self::follow_marks`] must come next.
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

    /// Returns the files whose metadata [`Self::follow_marks`] needs.
    pub(super) fn files_with_needed_marks(
        &self,
        is_wanted: impl Fn(&String) -> bool,
    ) -> Vec<String> {
        let mut names = BTreeSet::new();
        for question in &self.questions {
            match question {
                Question::Lost { originals, .. } => {
                    names.extend(originals.iter().map(|(name, _)| name));
                }
                Question::HasMarks { witnesses, .. } => names.extend(witnesses),
                Question::Overwritten { shard, .. } => _ = names.insert(shard),
                Question::Leftovers(files, _) => {
                    names.extend(files.iter().filter(|name| is_wanted(name)));
                }
            }
        }
        names.into_iter().cloned().collect()
    }

    /// Makes the decisions that have waited for `marks`.
    ///
    /// # Errors
    ///
    /// Fails if an unfinished save may have overwritten a file of the source's own model.
    pub(super) fn follow_marks(&mut self, marks: &Marks) -> Result<(), Error> {
        for question in mem::take(&mut self.questions) {
            match question {
                Question::Lost { absent, originals } => {
                    let is_original = |(name, place): &(String, String)| {
                        marks
                            .get(name)
                            .is_some_and(|metadata| Mark::is_at(metadata, place))
                    };
                    if originals.iter().any(is_original) {
                        self.missing.extend(absent);
                    }
                }
                Question::HasMarks {
                    recorded,
                    witnesses,
                } => {
                    let has_marks = witnesses
                        .iter()
                        .any(|name| marks.get(name).and_then(Mark::of).is_some());
                    for name in recorded {
                        let file = self.files.get_mut(&name);
                        if let Some(others) = file.and_then(|file| file.other_saves.as_mut()) {
                            others.has_marks = has_marks;
                        }
                    }
                }
                Question::Overwritten { directory, shard } => {
                    if marks.get(&shard).and_then(Mark::of).is_none() {
                        self.leave_out(&directory)?;
                    }
                }
                Question::Leftovers(names, leftovers) => {
                    for name in names {
                        let relative = &name[leftovers.directory.len()..];
                        // The index of a subdirectory has the last word on its files.
                        let is_recorded = self
                            .files
                            .get(&name)
                            .is_some_and(|file| file.digest.is_some());
                        let is_leftover = marks
                            .get(&name)
                            .is_some_and(|it| leftovers.include(relative, it));
                        if is_leftover && !is_recorded {
                            if leftovers.is_fatal && !name.contains('/') {
                                return Err(interrupted());
                            }
                            self.files.remove(&name);
                        }
                    }
                }
            }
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
            (Some(CommitFile::Manifest(manifest)), _) => {
                let mut absent = self.pin(directory, &manifest.files);
                // Up to release 0.5, a model's save deletes this file without amending the manifest.
                if self.files.contains_key(&format!("{directory}{INDEX}")) {
                    absent.retain(|name| name[directory.len()..] != *SINGLE_FILE);
                }
                // Up to release 0.5, a manifest has no mark that could tell it from a copy.
                if manifest.follows.is_some() {
                    self.ask_if_lost(directory, absent, [MANIFEST]);
                } else {
                    self.missing.extend(absent);
                }
            }
            (_, Some(CommitFile::Manifest(manifest))) => {
                // The interrupted save has yet to delete the other forms of its weights.
                let rivals = families_in(&manifest.files).flat_map(|family| family.rivals());
                for name in rivals.chain(manifest.files.iter().cloned()) {
                    self.files.remove(&format!("{directory}{name}"));
                }
                for name in &manifest.files {
                    if let Some(mut file) = spares.remove(&format!("{spare}{name}")) {
                        file.name = format!("{directory}{name}");
                        self.files.insert(file.name.clone(), file);
                    }
                }
                let absent = self.pin(directory, &manifest.files);
                self.missing.extend(absent);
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
        // A spare may have taken the place of the index, and then has its shards too.
        let is_of_spare = |file: &str| {
            let entry = self.files.get(&format!("{directory}{file}"));
            entry.is_some_and(|entry| entry.path.ends_with(&format!("{SPARE}{file}")))
        };
        let has_own_index = self.files.contains_key(&index) && !is_of_spare(INDEX);
        let commit = commits.get(&index).filter(|_| has_own_index);
        let is_indexed = |file: &&String| match commit {
            Some(CommitFile::Index { shards, .. }) => shards.contains(*file),
            _ => is_of_spare(file),
        };
        let unindexed = Vec::from_iter(weights.iter().filter(|file| !is_indexed(file)));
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
        let version = self.weights_version(directory);
        // One shard of each save that the index does not name.
        let mut orphans = BTreeMap::new();
        for file in unindexed {
            if let Some(id) = save_of(file) {
                let name = format!("{directory}{file}");
                self.files.remove(&name);
                orphans.insert(id.to_owned(), name);
            }
        }

        let single = format!("{directory}{SINGLE_FILE}");
        let saved = match commit {
            Some(CommitFile::Index { shards, save }) if save.hashes.is_some() => {
                match (&save.replaces, self.files.get(&single)) {
                    (_, None) => Some((shards, save)),
                    // Another tool has added weights, which transformers prefers to the index.
                    (None, Some(_)) => None,
                    (Some(etag), Some(file)) if *etag == file.etag => {
                        self.files.remove(&single);
                        Some((shards, save))
                    }
                    (Some(_), Some(_)) => return self.leave_out(directory),
                }
            }
            _ => None,
        };
        let manifest = match commits.get(&format!("{directory}{MANIFEST}")) {
            Some(CommitFile::Manifest(manifest)) => Some(manifest),
            _ => None,
        };
        if let Some(shard) = manifest.and_then(|it| orphans.get(it.overwritten_by.as_ref()?)) {
            self.questions.push(Question::Overwritten {
                directory: directory.to_owned(),
                shard: shard.clone(),
            });
        }
        let accepted = manifest
            .and_then(|it| it.follows.clone())
            .unwrap_or_default();
        orphans.retain(|id, _| !accepted.contains(id));
        let mut leftovers = Leftovers {
            directory: directory.to_owned(),
            ids: orphans.keys().cloned().collect(),
            weights: Some(version),
            counts_undated: true,
            counts_bare: false,
            is_fatal: directory.is_empty(),
        };
        if let Some((shards, save)) = saved {
            let absent = self.pin(directory, shards);
            self.missing.extend(absent);
            self.pin(directory, [&INDEX.to_owned()]);
            self.follow_hashes(directory, save, &orphans, &accepted);
            if save.keeps_files == Some(true) {
                // The files of the saves before this one stay, whether those have committed or not.
                leftovers.ids.retain(|id| !save.is_after(id));
                leftovers.counts_undated = save.follows.is_some();
            } else if save
                .hashes
                .as_ref()
                .is_some_and(|hashes| !hashes.is_empty())
            {
                // The index records all files that count. Up to release 0.4, one of weights alone records none.
                leftovers.weights = None;
                leftovers.counts_bare = true;
                leftovers.is_fatal = false;
            }
        }
        if !leftovers.ids.is_empty() {
            let mut names = self.names_below(directory);
            names.retain(|name| !is_shard(name) && *name != index);
            self.questions.push(Question::Leftovers(names, leftovers));
        }
        Ok(())
    }

    /// Gives the files that a model's index records their hashes. `orphans` has a shard of each other save.
    fn follow_hashes(
        &mut self,
        directory: &str,
        save: &SaveMetadata,
        orphans: &BTreeMap<String, String>,
        accepted: &BTreeSet<String>,
    ) {
        let has_later = orphans.keys().any(|id| !save.is_after(id));
        let mut recorded = Vec::new();
        let mut absent = Vec::new();
        for (relative, hash) in save.hashes.iter().flatten() {
            let name = format!("{directory}{relative}");
            let Some(file) = self.files.get_mut(&name) else {
                absent.push(name);
                continue;
            };
            file.digest = Some(Digest::Saved(hash.clone()));
            file.other_saves = Some(OtherSaves {
                ids: orphans.keys().cloned().collect(),
                place: Some(place_of(&file.path, relative)),
                accepted: accepted.clone(),
                has_later,
                has_marks: false,
            });
            recorded.push(name);
        }
        // Up to release 0.5, only the other files of a save have a mark.
        let others = recorded.iter().map(|name| &name[directory.len()..]);
        let originals = match save.keeps_files {
            None => others.collect(),
            Some(_) => vec![INDEX],
        };
        self.ask_if_lost(directory, absent, originals);
        if has_later && !recorded.is_empty() {
            let mut witnesses = recorded.clone();
            witnesses.extend(orphans.values().cloned());
            witnesses.push(format!("{directory}{INDEX}"));
            self.questions.push(Question::HasMarks {
                recorded,
                witnesses,
            });
        }
    }

    /// Makes the `absent` files count as missing if a save has marked one of the `originals` in this very directory.
    fn ask_if_lost<'a>(
        &mut self,
        directory: &str,
        absent: Vec<String>,
        originals: impl IntoIterator<Item = &'a str>,
    ) {
        if absent.is_empty() {
            return;
        }
        let originals = originals.into_iter().filter_map(|relative| {
            let file = self.files.get(&format!("{directory}{relative}"))?;
            Some((file.name.clone(), place_of(&file.path, relative)))
        });
        let originals = originals.collect();
        self.questions.push(Question::Lost { absent, originals });
    }

    /// Records that these files of a save must have their listed versions. Returns those that are absent.
    fn pin<'a>(
        &mut self,
        directory: &str,
        names: impl IntoIterator<Item = &'a String>,
    ) -> Vec<String> {
        let mut absent = Vec::new();
        for name in names.into_iter().map(|name| format!("{directory}{name}")) {
            match self.files.get_mut(&name) {
                Some(file) => _ = file.other_saves.get_or_insert_default(),
                None => absent.push(name),
            }
        }
        absent
    }

    fn weights_version(&self, directory: &str) -> WeightsVersion {
        let files = self.files.range(directory.to_owned()..);
        WeightsVersion::of(files.map_while(|(name, file)| {
            Some((name.strip_prefix(directory)?, file.size, &*file.etag))
        }))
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
