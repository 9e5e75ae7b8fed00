//! Finds the stored weights that a written model replaces. Uploads and both kinds of saves share this rule. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    indexes::Indexes,
    weights::{EntryPoint, Family, Role, is_below, is_index, join, may_have_tensors},
};

/// The indexes in the directory of an upload. A save counts as an upload here.
#[derive(Clone, Debug, Default)]
pub(super) struct Replacement {
    /// Those that the upload has overwritten.
    pub(super) before: Indexes,
    /// Those that are stored after it.
    pub(super) after: Indexes,
}

/// The uploaded entry points of each family that has a complete form.
pub(super) type Models<'a> = BTreeMap<Family, Vec<&'a String>>;

impl Replacement {
    /// Returns the models among the `uploaded` names. The shards of one may have been `stored` by an earlier upload.
    pub(super) fn models<'a>(
        &self,
        uploaded: &'a BTreeSet<String>,
        stored: &BTreeSet<String>,
    ) -> Models<'a> {
        let mut models = Models::new();
        for name in uploaded {
            let Some(EntryPoint { family, role }) = EntryPoint::parse(name) else {
                continue;
            };
            let shards = self.after.shards_of(name);
            let has_shards =
                shards.is_some_and(|shards| !shards.is_empty() && shards.is_subset(stored));
            if role == Role::Single || has_shards {
                models.entry(family).or_default().push(name);
            }
        }
        models
    }

    /// Returns the files that `uploaded` could replace, before [`Self::after`] is known.
    pub(super) fn candidates(&self, uploaded: &BTreeSet<String>) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for name in uploaded {
            if let Some(entry) = EntryPoint::parse(name) {
                names.extend(entry.family.rivals());
                names.extend(self.before.shards_of(name).into_iter().flatten().cloned());
            }
        }
        names
    }

    /// Returns the entry points that would hide `models`, and the shards of the indexes that go or were overwritten.
    /// `may_go` says whether a stored file may be deleted for the sake of a family.
    pub(super) fn replaced(
        &self,
        models: &Models<'_>,
        mut may_go: impl FnMut(&str, &Family) -> bool,
    ) -> BTreeSet<String> {
        let mut entry_points = BTreeSet::new();
        let mut shards = BTreeSet::new();
        for (family, uploaded) in models {
            let mut rivals = family.rivals();
            rivals.retain(|name| may_go(name, family));
            let overwritten = uploaded.iter().map(|name| self.before.shards_of(name));
            let deleted = rivals.iter().map(|name| self.after.shards_of(name));
            // An index is untrusted: it has no say about other kinds of files, or about other directories.
            let named = overwritten.chain(deleted).flatten().flatten();
            let own =
                named.filter(|name| may_have_tensors(name) && is_below(name, &family.directory));
            shards.extend(own.filter(|name| may_go(name, family)).cloned());
            entry_points.extend(rivals);
        }

        // The indexes that stay include the new ones, so this also keeps the shards that those use again.
        let stays = |index: &String| !entry_points.contains(index);
        shards.retain(|name| !self.after.possible_owners_of(name).any(stays));
        let mut replaced = &shards | &entry_points;
        replaced.retain(|name| is_index(name) || !self.after.owners_of(name).any(stays));
        replaced
    }

    /// Returns the `stored` weights that a loader might take instead of the `uploaded` ones, or combine with them.
    pub(super) fn rivals(
        &self,
        uploaded: &BTreeSet<String>,
        stored: &BTreeSet<String>,
    ) -> BTreeSet<String> {
        let mut families = BTreeSet::new();
        let mut rivals = BTreeSet::new();
        for family in families_in(uploaded) {
            families.extend(family.with_preferred());
            families.extend(family.consolidated());
            if stored.contains(&join(&family.directory, "adapter_config.json")) {
                rivals.extend(family.combined().iter().flat_map(Family::entry_points));
            }
            if stored.contains(&join(&family.directory, "trainer_state.json")) {
                rivals.extend(family.resumed_instead(uploaded));
            }
        }
        rivals.extend(families.iter().flat_map(Family::rivals));
        // Without an index, vLLM loads all the files of a format.
        families.retain(|family| {
            let names = family.entry_points();
            !names
                .iter()
                .any(|name| is_index(name) && stored.contains(name))
        });
        let is_loose = |name: &&String| {
            Family::suggested_by(name).is_some_and(|family| families.contains(&family))
        };
        rivals.extend(stored.iter().filter(is_loose).cloned());
        let is_uploaded = |name: &String| {
            let mut owners = self.after.owners_of(name);
            uploaded.contains(name) || owners.any(|index| uploaded.contains(index))
        };
        rivals.retain(|name| stored.contains(name) && !is_uploaded(name));
        rivals
    }
}

/// Returns the family of each entry point among `names`.
pub(super) fn families_in(names: &BTreeSet<String>) -> impl Iterator<Item = Family> {
    let names = names.iter();
    names.filter_map(|name| Some(EntryPoint::parse(name)?.family))
}
