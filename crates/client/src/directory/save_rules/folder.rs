//! The save of a directory whose files keep their names.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    change::Change,
    commit_file::{StoredManifest, manifest_id, remaining_files},
    earlier::EarlierSave,
    mark,
    names::{GUARD, MANIFEST, SPARE, save_id},
    stage::Stage,
};

/// One save of a set of files: [`begin`](Self::begin), the files, and then [`commit`](Self::commit).
///
/// Before a complete save is replaced, store the [`spare`](Self::spare), so that the directory always has one.
#[derive(Clone, Debug)]
pub struct FolderSave {
    /// The path of the directory, with its slash.
    directory: String,
    /// Where the files go: the directory, or its spare.
    target: String,
    names: BTreeSet<String>,
}

impl FolderSave {
    /// Begins a save of the files `names` to `directory`.
    pub fn new(directory: &str, names: BTreeSet<String>) -> Self {
        Self {
            directory: format!("{directory}/"),
            target: format!("{directory}/"),
            names,
        }
    }

    /// Returns the save of the same files that readers use while the directory has no manifest.
    pub fn spare(&self) -> Self {
        Self {
            target: format!("{}{SPARE}", self.directory),
            ..self.clone()
        }
    }

    /// Returns the path at which to store the file `name`.
    pub fn path(&self, name: &str) -> String {
        format!("{}{name}", self.target)
    }

    /// Returns whether a file must be stored after all others, because a loader that knows no manifest takes it for
    /// the sign of a whole model.
    pub fn is_stored_last(name: &str) -> bool {
        Stage::of(name) != Stage::Data
    }

    /// Returns the changes before the first file. An earlier save must not look complete while its files are replaced.
    pub fn begin(&self) -> Vec<Change> {
        let last = self.names.iter().filter(|name| Self::is_stored_last(name));
        vec![
            Change::Put {
                path: format!("{}{GUARD}", self.directory),
                contents: Vec::new(),
                metadata: BTreeMap::new(),
            },
            Change::delete([self.path(MANIFEST)]),
            Change::delete(last.map(|name| self.path(name))),
        ]
    }

    /// Returns the changes after the last file.
    pub fn commit(&self, earlier: &EarlierSave, random: u128) -> Vec<Change> {
        let mut changes = Vec::new();
        let mut files = self.names.clone();
        // A step of `Trainer` keeps its state if a variant or an adapter is saved to it.
        let kept = earlier.folder.files().filter(|_| earlier.keeps_files);
        let kept = kept.map(|kept| remaining_files(kept, &earlier.replaced, &files));
        let mut kept = &kept.unwrap_or_default() - &files;
        if self.target == self.directory {
            // Readers take all files beside a manifest, so the replaced weights must be gone before it appears.
            changes.extend(earlier.delete_replaced(&self.directory, |_| false));
            files.append(&mut kept);
        }
        let manifest = StoredManifest {
            id: manifest_id(random),
            files,
            follows: Some(earlier.saves.clone().unwrap_or_default()),
            kept,
            overwritten_by: None,
        };
        let path = self.path(MANIFEST);
        changes.push(Change::Put {
            metadata: mark::metadata(mark::PART_KEY, &save_id(random), &path, MANIFEST),
            path,
            contents: manifest.encode(),
        });
        changes
    }

    /// Returns the changes that delete this save, as for a spare that is no longer needed.
    pub fn delete(&self) -> Vec<Change> {
        vec![
            Change::delete([self.path(MANIFEST)]),
            Change::delete_unordered(self.names.iter().map(|name| self.path(name))),
        ]
    }
}
