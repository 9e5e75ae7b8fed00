//! Adds the weights that have replaced those of a directory to its goal, whatever the caller's patterns select.
//!
//! Shards change their names with each save, or with their number, so only the indexes connect the old and the new.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use futures_util::{StreamExt, TryStreamExt, stream};

use super::{
    indexes::{Indexes, MAX_INDEX_BYTES},
    manifest::Manifest,
    resolve::{LOOKUPS, Resolved},
    source::Source,
    tree::{Tree, cannot, parents, split},
    weights::{EntryPoint, Role, is_index, may_be_weights},
};
use crate::{error::Error, tasks::blocking};

/// The files that a directory has from its source.
#[derive(Default)]
pub(super) struct Holdings {
    /// The names of the files that may be weights, and of all that the patterns do not select.
    pub(super) names: BTreeSet<String>,
    /// The version of each of those that is an index.
    pub(super) index_versions: BTreeMap<String, String>,
    /// Those that may be weights, and may have been edited.
    pub(super) edited: BTreeSet<String>,
}

impl Holdings {
    pub(super) fn add(&mut self, name: &str, version: &str) {
        self.names.insert(name.to_owned());
        if is_index(name) {
            self.index_versions
                .insert(name.to_owned(), version.to_owned());
        }
    }

    /// Returns the weights that `manifest` lacks, and the indexes that it has in another version.
    fn superseded_by(&self, manifest: &Manifest) -> Vec<&String> {
        let is_superseded = |name: &&String| match manifest.find(name) {
            None => may_be_weights(name),
            Some(file) => {
                let version = self.index_versions.get(*name);
                version.is_some_and(|version| *version != file.version())
            }
        };
        self.names.iter().filter(is_superseded).collect()
    }
}

impl Source {
    /// Adds the successors of the weights that `destination` holds.
    ///
    /// Returns the source's indexes that concern those, or the edited files. Most updates need to read none.
    pub(super) async fn add_successors(
        &self,
        resolved: &mut Resolved,
        destination: &Path,
        held: &Holdings,
    ) -> Result<Indexes, Error> {
        let superseded = if resolved.other_weights.is_empty() && resolved.other_missing.is_empty() {
            Vec::new()
        } else {
            held.superseded_by(&resolved.manifest)
        };
        let concerned = superseded.iter().copied().chain(&held.edited);
        let directories = BTreeSet::from_iter(concerned.flat_map(|name| parents(name)));
        let is_needed = |name: &str| directories.contains(split(name).0) && is_index(name);
        let new = self.read_indexes(resolved, is_needed).await?;
        if superseded.is_empty() {
            return Ok(new);
        }

        let names = Vec::from_iter(held.names.iter().filter(|name| is_needed(name)).cloned());
        let destination = destination.to_owned();
        let old = blocking(move || {
            let tree = Tree::open(&destination).map_err(cannot("read", &destination))?;
            let indexes = tree.map(|mut tree| Indexes::read(&mut tree, names.iter()));
            Ok(indexes.unwrap_or_default())
        });
        let old = old.await?;
        let changed = BTreeSet::from_iter(superseded.iter().flat_map(|name| old.families_of(name)));
        let mut with_index = BTreeSet::new();
        // The families of which the directory lacks a shard. If a killed update has removed the index, none is known.
        let mut partial = BTreeSet::new();
        for index in held.index_versions.keys() {
            let families = &old.families_of(index) & &changed;
            let shards = old.shards_of(index);
            if shards.is_some_and(|shards| !shards.is_subset(&held.names)) {
                partial.extend(families.iter().cloned());
            }
            with_index.extend(families);
        }
        let whole = &with_index - &partial;
        let mut renamed = BTreeSet::new();
        let mut with_all_shards = BTreeSet::new();
        for name in &held.names {
            let families = &old.families_of(name) & &changed;
            let is_gone = resolved.manifest.find(name).is_none();
            let wants_all_shards = match EntryPoint::parse(name).map(|entry| entry.role) {
                Some(Role::Index) => continue,
                // The patterns may select all of the old shards, but not of the new ones.
                _ if !families.is_disjoint(&whole) => true,
                Some(Role::Single) => is_gone,
                // Patterns that select a shard also decide about the new ones.
                None if self.patterns().selects(name) => false,
                // One shard must not bring the rest of a terabyte, unless it is gone.
                None => is_gone || families.is_disjoint(&partial),
            };
            if wants_all_shards {
                with_all_shards.extend(families.iter().cloned());
            }
            if is_gone {
                renamed.extend(families);
            }
        }
        let is_successor = |name: &str| {
            let is_wanted = !new.families_of(name).is_disjoint(&with_all_shards);
            match EntryPoint::parse(name) {
                None => is_wanted,
                Some(EntryPoint {
                    family,
                    role: Role::Index,
                }) => with_index.contains(&family) || is_wanted && renamed.contains(&family),
                Some(EntryPoint {
                    family,
                    role: Role::Single,
                }) => {
                    renamed.contains(&family) || is_wanted && new.owners_of(name).next().is_some()
                }
            }
        };
        let manifest = &mut resolved.manifest;
        let files = resolved.other_weights.drain(..);
        manifest
            .files
            .extend(files.filter(|file| is_successor(&file.name)));
        manifest.files.sort_by(|one, next| one.name.cmp(&next.name));
        let missing = resolved.other_missing.drain(..);
        manifest
            .missing
            .extend(missing.filter(|name| is_successor(name)));
        Ok(new)
    }

    /// Reads some indexes of a version, also those that the patterns do not select.
    async fn read_indexes(
        &self,
        resolved: &Resolved,
        is_needed: impl Fn(&str) -> bool,
    ) -> Result<Indexes, Error> {
        let mut indexes = Indexes::default();
        let mut readable = Vec::new();
        let files = resolved.manifest.files.iter();
        for file in files.chain(&resolved.other_weights) {
            match file.size {
                _ if !is_needed(&file.name) => {}
                1..=MAX_INDEX_BYTES => readable.push(file.clone()),
                _ => indexes.add_unknown(&file.name),
            }
        }
        let reads = stream::iter(readable).map(|file| async move {
            let bytes = self.read(&file, 0..file.size).await?;
            Ok::<_, Error>((file.name, bytes))
        });
        let mut reads = reads.buffer_unordered(LOOKUPS).boxed();
        while let Some((name, bytes)) = reads.try_next().await? {
            indexes.add(&name, &bytes);
        }
        Ok(indexes)
    }
}
