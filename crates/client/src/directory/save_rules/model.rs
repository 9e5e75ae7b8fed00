//! The save of a model: shards with new names, then marked files, and then the index, which replaces the model.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

use super::{
    change::Change,
    commit_file::{SaveMetadata, StoredManifest},
    earlier::{EarlierSave, Folder},
    mark::{self, WeightsVersion},
    names::{GUARD, INDEX, MANIFEST, SINGLE_FILE, is_inside, save_id, shard_name, without_dot},
};
use crate::{
    directory::{digest::sha256, indexes::StoredIndex},
    error::{Error, ErrorKind},
};

/// One save of a model to a directory.
#[derive(Debug)]
pub struct ModelSave {
    directory: String,
    /// The 12 hexadecimal digits by which readers tell its shards from those of other saves.
    id: String,
    /// The SHA-256 of each file beside the weights.
    hashes: BTreeMap<String, String>,
}

impl ModelSave {
    /// Begins a save to `directory`.
    pub fn new(directory: &str, random: u128) -> Self {
        Self {
            directory: directory.to_owned(),
            id: save_id(random),
            hashes: BTreeMap::new(),
        }
    }

    /// Returns the names of `count` shards.
    pub fn shard_names(&self, count: usize) -> Vec<String> {
        let name = |number| shard_name(&self.id, number, count);
        (1..=count).map(name).collect()
    }

    /// Adds a file beside the weights. Returns the name under which to store it after the shards.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::InvalidInput`] if `name` is outside of the directory, or is where loaders look for weights.
    pub fn add_file(&mut self, name: &str, contents: &[u8]) -> Result<String, Error> {
        if !is_inside(name) {
            let text = format!("{name:?} is not a file in the model's directory");
            return Err(Error::new(ErrorKind::InvalidInput, text));
        }
        let name = without_dot(name);
        if matches!(name, INDEX | SINGLE_FILE) {
            let text = format!("files cannot include {INDEX} or {SINGLE_FILE}");
            return Err(Error::new(ErrorKind::InvalidInput, text));
        }
        self.hashes.insert(name.to_owned(), sha256(contents));
        Ok(name.to_owned())
    }

    /// Returns the metadata with which to store the file `name`. A shard need not wait for `earlier`.
    pub fn metadata(&self, name: &str, earlier: Option<&EarlierSave>) -> BTreeMap<String, String> {
        let key = if self.hashes.contains_key(name) {
            mark::KEY
        } else {
            mark::PART_KEY
        };
        let mut metadata = mark::metadata(key, &self.id, &self.path(name), name);
        let weights = earlier.and_then(|earlier| earlier.weights.as_ref());
        metadata.extend(weights.map(WeightsVersion::entry));
        metadata
    }

    /// Returns the changes between the shards and the files.
    ///
    /// Without a hash, only its mark shows that a file belongs to another save than the weights, and neither a
    /// directory origin nor a fallback has marks. So the guard, or an entry in the manifest, keeps readers out until the
    /// commit.
    pub fn begin_files(&self, earlier: &EarlierSave) -> Option<Change> {
        if !earlier.overwrites_unrecorded {
            return None;
        }
        match &earlier.folder {
            Folder::Absent => Some(Change::Put {
                path: self.path(GUARD),
                contents: Vec::new(),
                metadata: BTreeMap::new(),
            }),
            Folder::Complete(file)
            | Folder::Incomplete {
                manifest: Some(file),
                ..
            } => Some(Change::Put {
                path: self.path(MANIFEST),
                contents: self.manifest_during(&file.manifest, earlier).encode(),
                metadata: file.metadata.clone(),
            }),
            // It has a guard already, or the lookup has failed.
            Folder::Incomplete { manifest: None, .. } => None,
        }
    }

    /// Returns what [`Self::begin_files`] makes of the directory's `manifest`.
    fn manifest_during(&self, manifest: &StoredManifest, earlier: &EarlierSave) -> StoredManifest {
        let mut manifest = manifest.clone();
        if earlier.overwrites_unrecorded {
            manifest.overwritten_by = Some(self.id.clone());
        }
        manifest
    }

    /// Returns the changes that replace the model, once all shards and files are stored. `weight_map` has the shard of
    /// each tensor, and `metadata` further entries for the index.
    pub fn commit(
        &self,
        earlier: &EarlierSave,
        weight_map: &BTreeMap<String, String>,
        metadata: &Map<String, Value>,
    ) -> Vec<Change> {
        let mut hashes = earlier.kept.clone();
        hashes.extend(self.hashes.clone());
        let put_index = |replaces: Option<&String>| {
            let own = json!(SaveMetadata {
                hashes: Some(hashes.clone()),
                replaces: replaces.cloned(),
                keeps_files: Some(earlier.keeps_files),
                follows: earlier.saves.clone(),
            });
            let mut metadata = metadata.clone();
            metadata.extend(own.as_object().cloned().unwrap_or_default());
            let index = StoredIndex {
                metadata: Some(metadata),
                weight_map,
            };
            Change::Put {
                path: self.path(INDEX),
                contents: serde_json::to_vec(&index).expect("all keys are strings"),
                metadata: self.metadata(INDEX, None),
            }
        };
        // transformers would prefer a single file, so readers must know that it belongs to the old model.
        let mut changes = vec![put_index(earlier.single_etag.as_ref())];
        match &earlier.folder {
            Folder::Absent if earlier.overwrites_unrecorded => {
                changes.push(Change::delete([self.path(GUARD)]));
            }
            Folder::Absent => {}
            // A step of `Trainer` stays in its run, with the new weights.
            Folder::Complete(file) => {
                let mut weights = BTreeSet::from_iter(weight_map.values().cloned());
                weights.insert(INDEX.to_owned());
                let manifest = self.manifest_during(&file.manifest, earlier);
                let amended = manifest.amended(&earlier.replaced, &weights);
                changes.extend(amended.map(|contents| Change::Put {
                    path: self.path(MANIFEST),
                    contents,
                    metadata: file.metadata.clone(),
                }));
            }
            // Readers would refuse the new model for its sake.
            Folder::Incomplete { leftovers, .. } => {
                let others = leftovers
                    .iter()
                    .filter(|name| !self.hashes.contains_key(*name));
                changes.push(Change::delete(others.map(|name| self.path(name))));
            }
        }
        if earlier.single_etag.is_some() {
            changes.extend([Change::delete([self.path(SINGLE_FILE)]), put_index(None)]);
        }
        changes
    }

    /// Returns the deletion of what this save has replaced. Publish the step first, because replicas may be reading
    /// those files, and recover only if they find a newer save.
    pub fn delete_replaced(&self, earlier: &EarlierSave) -> [Change; 2] {
        earlier.delete_replaced(&self.path(""), |name| name == SINGLE_FILE)
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.directory)
    }
}
