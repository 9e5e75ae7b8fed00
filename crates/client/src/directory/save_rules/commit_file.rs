//! The files that commit a save: the index of a model, and the manifest of any other directory.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::names::{INDEX, without_dot};
use crate::directory::indexes::{Index, without_bom};

/// The entries that a save adds to the metadata of its index, beside those of other programs.
#[derive(Default, Deserialize, Serialize)]
pub(super) struct SaveMetadata {
    /// The SHA-256 of each file beside the weights.
    #[serde(rename = "infinicache_files")]
    pub(super) hashes: Option<BTreeMap<String, String>>,
    /// The ETag of the single file that the save has yet to delete.
    #[serde(
        rename = "infinicache_replaces",
        skip_serializing_if = "Option::is_none"
    )]
    pub(super) replaces: Option<String>,
}

/// The stored form of a manifest.
#[derive(Deserialize, Serialize)]
pub(super) struct StoredManifest {
    /// It is random, so that each save has another ETag.
    pub(super) id: String,
    pub(super) files: Vec<String>,
}

/// Returns the ID of a manifest: 32 lower-case hexadecimal digits.
pub(super) fn manifest_id(random: u128) -> String {
    format!("{random:032x}")
}

/// The contents of the file that commits a save. Its names are relative to its own directory.
pub(in crate::directory) enum CommitFile {
    Index {
        shards: BTreeSet<String>,
        /// `None` unless the package wrote the index.
        hashes: Option<BTreeMap<String, String>>,
        /// The ETag of the single file that the save has yet to delete.
        replaces: Option<String>,
    },
    Manifest(Vec<String>),
}

impl CommitFile {
    /// Parses the file `name`. Returns `None` if it is only some file with such a name.
    pub(in crate::directory) fn parse(name: &str, bytes: &[u8]) -> Option<Self> {
        if name.rsplit('/').next() != Some(INDEX) {
            let StoredManifest { id, files } = serde_json::from_slice(without_bom(bytes)).ok()?;
            let is_own =
                u128::from_str_radix(&id, 16).is_ok_and(|random| id == manifest_id(random));
            return is_own.then_some(Self::Manifest(files));
        }
        let index = Index::<SaveMetadata>::parse(bytes)?;
        let SaveMetadata { hashes, replaces } = index.metadata.unwrap_or_default();
        let plain = |name: String| without_dot(&name).to_owned();
        let hashes = hashes.map(|hashes| {
            let entries = hashes.into_iter();
            entries.map(|(name, hash)| (plain(name), hash)).collect()
        });
        Some(Self::Index {
            shards: index.shards,
            hashes,
            replaces,
        })
    }

    /// Returns the names of the save's files, if they are all recorded.
    pub(in crate::directory) fn names(&self) -> Option<Vec<&String>> {
        match self {
            Self::Index { shards, hashes, .. } => {
                Some(shards.iter().chain(hashes.as_ref()?.keys()).collect())
            }
            Self::Manifest(names) => Some(names.iter().collect()),
        }
    }

    /// Returns whether the single file with this ETag has the weights that this save replaces.
    pub(in crate::directory) fn replaces(&self, etag: &str) -> bool {
        matches!(self, Self::Index { replaces: Some(replaced), .. } if replaced == etag)
    }
}

/// Returns the files without which the save with the commit file `name` is incomplete, or `None` if `bytes` are
/// invalid.
pub fn recorded_files(name: &str, bytes: &[u8]) -> Option<BTreeSet<String>> {
    match CommitFile::parse(name, bytes)? {
        CommitFile::Index {
            mut shards, hashes, ..
        } => {
            shards.extend(hashes.unwrap_or_default().into_keys());
            Some(shards)
        }
        CommitFile::Manifest(names) => Some(BTreeSet::from_iter(names)),
    }
}

/// Returns whether a save has written this index, and not another program.
pub fn is_saved_index(index: &[u8]) -> bool {
    CommitFile::parse(INDEX, index).is_some_and(|commit| commit.names().is_some())
}

/// Returns whether the single file with `etag` belongs to the model that the save of this index has replaced.
pub fn replaces_single_file(index: &[u8], etag: &str) -> bool {
    CommitFile::parse(INDEX, index).is_some_and(|commit| commit.replaces(etag))
}
