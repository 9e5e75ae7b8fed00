//! The save of a directory whose files keep their names.

use super::{
    change::Change,
    commit_file::{StoredManifest, manifest_id},
    names::{GUARD, MANIFEST, SPARE},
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
    names: Vec<String>,
}

impl FolderSave {
    /// Begins a save of the files `names` to `directory`.
    pub fn new(directory: &str, mut names: Vec<String>) -> Self {
        names.sort();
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
            },
            Change::delete([self.path(MANIFEST)]),
            Change::delete(last.map(|name| self.path(name))),
        ]
    }

    /// Returns the change after the last file.
    pub fn commit(&self, random: u128) -> Change {
        let manifest = StoredManifest {
            id: manifest_id(random),
            files: self.names.clone(),
        };
        Change::Put {
            path: self.path(MANIFEST),
            contents: serde_json::to_vec(&manifest).expect("all keys are strings"),
        }
    }

    /// Returns the changes that delete this save, as for a spare that is no longer needed.
    pub fn delete(&self) -> Vec<Change> {
        vec![
            Change::delete([self.path(MANIFEST)]),
            Change::delete_unordered(self.names.iter().map(|name| self.path(name))),
        ]
    }
}
