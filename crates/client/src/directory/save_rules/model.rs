//! The save of a model: shards with new names, then marked files, and then the index, which replaces the model.

use std::collections::BTreeMap;

use infinicache_sigv4::hex;
use ring::digest::{SHA256, digest};
use serde_json::{Map, Value, json};

use super::{
    change::Change,
    commit_file::SaveMetadata,
    earlier::EarlierSave,
    mark,
    names::{INDEX, SINGLE_FILE, is_inside, save_id, shard_name, without_dot},
};
use crate::{
    directory::indexes::StoredIndex,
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

    /// Adds a file beside the weights. Returns the path and the metadata with which to store it after the shards.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::InvalidInput`] if `name` is outside of the directory, or is where loaders look for weights.
    pub fn add_file(
        &mut self,
        name: &str,
        contents: &[u8],
    ) -> Result<(String, BTreeMap<String, String>), Error> {
        if !is_inside(name) {
            let text = format!("{name:?} is not a file in the model's directory");
            return Err(Error::new(ErrorKind::InvalidInput, text));
        }
        let name = without_dot(name);
        if matches!(name, INDEX | SINGLE_FILE) {
            let text = format!("files cannot include {INDEX} or {SINGLE_FILE}");
            return Err(Error::new(ErrorKind::InvalidInput, text));
        }
        let hash = hex(digest(&SHA256, contents).as_ref());
        self.hashes.insert(name.to_owned(), hash);
        let path = self.path(name);
        let metadata = mark::metadata(&self.id, &path, name);
        Ok((path, metadata))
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
            }
        };
        match &earlier.single_etag {
            None => vec![put_index(None)],
            // transformers would prefer the single file, so readers must know that it belongs to the old model.
            Some(etag) => vec![
                put_index(Some(etag)),
                Change::delete([self.path(SINGLE_FILE)]),
                put_index(None),
            ],
        }
    }

    /// Returns the deletion of what this save has replaced. Publish the step first, because replicas may be reading
    /// those files, and recover only if they find a newer save.
    pub fn delete_replaced(&self, earlier: &EarlierSave) -> Change {
        let replaced = earlier.replaced.iter();
        let unused = replaced.filter(|name| !self.hashes.contains_key(*name));
        Change::delete_unordered(unused.map(|name| self.path(name)))
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.directory)
    }
}
