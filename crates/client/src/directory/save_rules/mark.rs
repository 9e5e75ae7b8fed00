//! The metadata that tells the files of a model's save from those that a person has stored or copied.

use std::collections::BTreeMap;

use super::names::save_of;
use crate::directory::{
    digest::short_hash,
    weights::{EntryPoint, Family, is_configuration},
};

/// The key of the mark on a file beside the weights.
pub(super) const KEY: &str = "saved-by";
/// The key of the mark on a shard, an index or a manifest. Up to release 0.4, readers may hide any file with [`KEY`]
/// that their index has no hash of.
pub(super) const PART_KEY: &str = "saved-with";
/// The key of the [`WeightsVersion`] that was there when a file was written.
const OVER_KEY: &str = "saved-over";

/// The mark on a file that a save has written. Up to release 0.5, shards, indexes and manifests have none.
pub(in crate::directory) enum Mark<'a> {
    /// `ID PLACE`: the ID in the names of the save's shards, and the [place](place_of) of the file.
    Placed { save: &'a str, place: &'a str },
    /// Up to release 0.4, a mark has neither.
    Bare,
}

impl<'a> Mark<'a> {
    /// Returns the mark in an object's metadata, if it has one.
    pub(in crate::directory) fn of(metadata: &'a BTreeMap<String, String>) -> Option<Self> {
        let text = metadata.get(KEY).or_else(|| metadata.get(PART_KEY))?;
        match text.split_once(' ') {
            Some((save, place)) => Some(Self::Placed { save, place }),
            None => (text == "infinicache").then_some(Self::Bare),
        }
    }

    /// Returns whether a save has written the file with this `metadata` at `place`, so that it is no copy or upload.
    pub(in crate::directory) fn is_at(metadata: &BTreeMap<String, String>, place: &str) -> bool {
        match Mark::of(metadata) {
            Some(Mark::Placed { place: marked, .. }) => marked == place,
            Some(Mark::Bare) => true,
            None => false,
        }
    }
}

/// The state of the weights in a directory. A commit or an upload changes it, and an interrupted save does not.
#[derive(Clone, Debug)]
pub(in crate::directory) struct WeightsVersion {
    /// A hash of their names and sizes.
    layout: String,
    /// A hash of their ETags.
    etags: String,
}

impl WeightsVersion {
    /// Takes the name, the size and the ETag of each file of a directory, sorted by name.
    pub(in crate::directory) fn of<'a>(
        files: impl Iterator<Item = (&'a str, u64, &'a str)>,
    ) -> Self {
        let mut layout = String::new();
        let mut etags = String::new();
        for (name, size, etag) in files {
            let is_weights =
                EntryPoint::parse(name).is_some() || Family::suggested_by(name).is_some();
            if is_weights && !name.contains('/') && save_of(name).is_none() {
                layout += &format!("{name} {size}\n");
                etags += etag;
            }
        }
        Self {
            layout: short_hash(&layout),
            etags: short_hash(&etags),
        }
    }

    /// Returns the entry that joins the mark of a file which is written now.
    pub(super) fn entry(&self) -> (String, String) {
        let text = format!("{} {}", self.layout, self.etags);
        (OVER_KEY.to_owned(), text)
    }

    /// Returns whether the weights were the same when the file `name` was written, if its `metadata` says.
    pub(in crate::directory) fn predates(
        &self,
        name: &str,
        metadata: &BTreeMap<String, String>,
    ) -> Option<bool> {
        let (layout, etags) = metadata.get(OVER_KEY)?.split_once(' ')?;
        // An eviction from a write-back bucket can change an ETag too, which is too weak a reason to accept a
        // configuration.
        Some(layout == self.layout && (etags == self.etags || is_configuration(name)))
    }
}

/// Returns the metadata with which the save `save` marks its file `name`, whose path is `path`.
pub(super) fn metadata(key: &str, save: &str, path: &str, name: &str) -> BTreeMap<String, String> {
    BTreeMap::from([(key.to_owned(), format!("{save} {}", place_of(path, name)))])
}

/// Returns what tells a saved file from its copies, which have the same metadata.
pub(in crate::directory) fn place_of(path: &str, name: &str) -> String {
    short_hash(&format!("{path}\n{name}"))
}
