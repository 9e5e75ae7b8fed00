//! The files that commit a save: the index of a model, and the manifest of any other directory.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::names::{INDEX, without_dot};
use crate::directory::{
    indexes::{Index, without_bom},
    replacement::families_in,
    weights::{Family, may_be_weights},
};

/// The entries that a save adds to the metadata of its index, beside those of other programs.
#[derive(Default, Deserialize, Serialize)]
pub(in crate::directory) struct SaveMetadata {
    /// The SHA-256 of each file beside the weights. `None` unless the package wrote the index.
    #[serde(rename = "infinicache_files")]
    pub(in crate::directory) hashes: Option<BTreeMap<String, String>>,
    /// The ETag of the single file that the save has yet to delete.
    #[serde(
        rename = "infinicache_replaces",
        skip_serializing_if = "Option::is_none"
    )]
    pub(in crate::directory) replaces: Option<String>,
    /// Whether the files of earlier saves stay a part of the directory. Releases up to 0.5 do not say.
    #[serde(rename = "infinicache_keeps_files")]
    pub(in crate::directory) keeps_files: Option<bool>,
    /// The IDs of the saves whose shards were there before this one, if it could find out.
    #[serde(
        rename = "infinicache_follows",
        skip_serializing_if = "Option::is_none"
    )]
    pub(in crate::directory) follows: Option<BTreeSet<String>>,
}

impl SaveMetadata {
    /// Returns whether the save `id` is known to have begun before this one.
    pub(in crate::directory) fn is_after(&self, id: &str) -> bool {
        self.follows.as_ref().is_some_and(|ids| ids.contains(id))
    }
}

/// The stored form of a manifest.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(in crate::directory) struct StoredManifest {
    /// It is random, so that each save has another ETag.
    pub(super) id: String,
    pub(in crate::directory) files: BTreeSet<String>,
    /// The IDs of the saves whose shards were there before this one. Releases up to 0.5 do not say.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::directory) follows: Option<BTreeSet<String>>,
    /// In a spare, the files of the earlier save that are part of this one. They stay in the directory itself.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) kept: BTreeSet<String>,
    /// The ID of a model's save that has begun to overwrite files here, until other weights are committed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::directory) overwritten_by: Option<String>,
}

impl StoredManifest {
    /// Parses a manifest. Returns `None` if it is only some file with that name.
    pub(in crate::directory) fn parse(bytes: &[u8]) -> Option<Self> {
        let manifest: Self = serde_json::from_slice(without_bom(bytes)).ok()?;
        let random = u128::from_str_radix(&manifest.id, 16).ok()?;
        (manifest.id == manifest_id(random)).then_some(manifest)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("all keys are strings")
    }

    /// Returns the contents that the manifest needs before `deleted` go, or `None` if it needs no change. The weights
    /// among the `written` files take the place of those files, and of any other form of the same model.
    pub(in crate::directory) fn amended(
        &self,
        deleted: &BTreeSet<String>,
        written: &BTreeSet<String>,
    ) -> Option<Vec<u8>> {
        let mut files = remaining_files(&self.files, deleted, written);
        if files != self.files {
            files.extend(written.iter().filter(|name| may_be_weights(name)).cloned());
        }
        let has_model = families_in(written).any(|family| family.directory.is_empty());
        let amended = Self {
            files,
            overwritten_by: self.overwritten_by.clone().filter(|_| !has_model),
            ..self.clone()
        };
        (amended != *self).then(|| amended.encode())
    }
}

/// Returns the `files` of a save other than the `deleted` ones, and the earlier weights of the models that are `written`.
///
/// A `.bin` model stays stored beside new safetensors, but must leave the manifest, because `Trainer` would prefer it.
/// Shards stay stored if patterns exclude them, if a lookup has failed, or if an interrupted upload has overwritten their
/// index. They must leave too, because a fetch skips those of an earlier save, and the step would look damaged.
pub(super) fn remaining_files(
    files: &BTreeSet<String>,
    deleted: &BTreeSet<String>,
    written: &BTreeSet<String>,
) -> BTreeSet<String> {
    let families = BTreeSet::from_iter(families_in(written));
    let is_outdated = |name: &&String| {
        let forms = Family::of(name).map(|family| family.with_preferred());
        forms.is_some_and(|forms| forms.iter().any(|family| families.contains(family)))
    };
    let remaining = files.difference(deleted).filter(|name| !is_outdated(name));
    remaining.cloned().collect()
}

/// Returns the ID of a manifest: 32 lower-case hexadecimal digits.
pub(super) fn manifest_id(random: u128) -> String {
    format!("{random:032x}")
}

/// The contents of the file that commits a save. Its names are relative to its own directory.
pub(in crate::directory) enum CommitFile {
    Index {
        shards: BTreeSet<String>,
        save: SaveMetadata,
    },
    Manifest(StoredManifest),
}

impl CommitFile {
    /// Parses the file `name`. Returns `None` if it is only some file with such a name.
    pub(in crate::directory) fn parse(name: &str, bytes: &[u8]) -> Option<Self> {
        if name.rsplit('/').next() != Some(INDEX) {
            return StoredManifest::parse(bytes).map(Self::Manifest);
        }
        let index = Index::<SaveMetadata>::parse(bytes)?;
        let mut save = index.metadata.unwrap_or_default();
        let plain = |name: String| without_dot(&name).to_owned();
        save.hashes = save.hashes.map(|hashes| {
            let entries = hashes.into_iter();
            entries.map(|(name, hash)| (plain(name), hash)).collect()
        });
        let shards = index.shards;
        Some(Self::Index { shards, save })
    }

    /// Returns the names of the save's files, if they are all recorded.
    pub(in crate::directory) fn names(&self) -> Option<Vec<&String>> {
        match self {
            Self::Index { shards, save } => {
                Some(shards.iter().chain(save.hashes.as_ref()?.keys()).collect())
            }
            Self::Manifest(manifest) => Some(manifest.files.iter().collect()),
        }
    }

    /// Returns whether the single file with this ETag has the weights that this save replaces.
    fn replaces(&self, etag: &str) -> bool {
        matches!(self, Self::Index { save, .. } if save.replaces.as_deref() == Some(etag))
    }
}

/// Returns the files without which the save with the commit file `name` is incomplete, or `None` if `bytes` are
/// invalid.
pub fn recorded_files(name: &str, bytes: &[u8]) -> Option<BTreeSet<String>> {
    match CommitFile::parse(name, bytes)? {
        CommitFile::Index { mut shards, save } => {
            shards.extend(save.hashes.unwrap_or_default().into_keys());
            Some(shards)
        }
        CommitFile::Manifest(manifest) => Some(manifest.files),
    }
}

/// Returns the further files that the manifest of a spare needs, which are in the directory above it.
pub fn kept_files(manifest: &[u8]) -> BTreeSet<String> {
    StoredManifest::parse(manifest).map_or_else(BTreeSet::new, |manifest| manifest.kept)
}

/// Returns whether a save has written this index, and not another program.
pub fn is_saved_index(index: &[u8]) -> bool {
    CommitFile::parse(INDEX, index).is_some_and(|commit| commit.names().is_some())
}

/// Returns whether the single file with `etag` belongs to the model that the save of this index has replaced.
pub fn replaces_single_file(index: &[u8], etag: &str) -> bool {
    CommitFile::parse(INDEX, index).is_some_and(|commit| commit.replaces(etag))
}
