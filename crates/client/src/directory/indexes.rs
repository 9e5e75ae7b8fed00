//! What indexes say about the files of models. Anyone may have written an index, so it can name anything.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Read,
};

use serde::{
    Deserialize, Serialize,
    de::{DeserializeOwned, IgnoredAny},
};

use super::{
    tree::{Tree, normalize, parents, split},
    weights::{EntryPoint, Family, may_have_tensors},
};

/// The size up to which an index or a manifest is read. It suffices for 500,000 tensors.
pub(super) const MAX_INDEX_BYTES: u64 = 100_000_000;

/// The stored form of an index.
#[derive(Deserialize, Serialize)]
pub(super) struct StoredIndex<Metadata, Weights> {
    pub(super) metadata: Option<Metadata>,
    pub(super) weight_map: Weights,
}

/// The contents of one index.
pub(super) struct Index<Metadata> {
    pub(super) metadata: Option<Metadata>,
    /// The paths of the shards from the index's directory, without empty and `.` components. They may be absolute, or
    /// have `..`.
    pub(super) shards: BTreeSet<String>,
}

impl<Metadata: DeserializeOwned> Index<Metadata> {
    /// Parses an index. Returns `None` if it is damaged or too large.
    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        if bytes.len() as u64 > MAX_INDEX_BYTES {
            return None;
        }
        let stored: StoredIndex<Metadata, BTreeMap<String, String>> =
            serde_json::from_slice(without_bom(bytes)).ok()?;
        // Many tensors share each path.
        let paths = BTreeSet::from_iter(stored.weight_map.into_values());
        let shards = paths.iter().map(|path| {
            let root = if path.starts_with('/') { "/" } else { "" };
            format!("{root}{}", normalize(path))
        });
        Some(Self {
            metadata: stored.metadata,
            shards: shards.collect(),
        })
    }
}

/// Some indexes of one directory tree. All names are relative to its top.
#[derive(Clone, Debug, Default)]
pub(super) struct Indexes {
    /// The shards of each valid index.
    shards: BTreeMap<String, BTreeSet<String>>,
    /// The valid indexes that name each shard.
    owners: BTreeMap<String, BTreeSet<String>>,
    /// The indexes that are damaged, too large or unreadable, by their directory and name. They may name any file of
    /// their format below them.
    unknown: BTreeMap<String, BTreeMap<String, Family>>,
}

impl Indexes {
    /// Reads the indexes with these `names` from a directory. It blocks.
    pub(super) fn read<'a>(tree: &mut Tree, names: impl Iterator<Item = &'a String>) -> Self {
        let mut indexes = Self::default();
        for name in names {
            let mut bytes = Vec::new();
            let file = tree.read(name);
            match file.and_then(|file| file.take(MAX_INDEX_BYTES + 1).read_to_end(&mut bytes)) {
                Ok(_) => indexes.add(name, &bytes),
                Err(_) => indexes.add_unknown(name),
            }
        }
        indexes
    }

    /// Adds the index `name`, which has these `bytes`.
    pub(super) fn add(&mut self, name: &str, bytes: &[u8]) {
        let Some(shards) = parse(split(name).0, bytes) else {
            return self.add_unknown(name);
        };
        for shard in &shards {
            let owners = self.owners.entry(shard.clone()).or_default();
            owners.insert(name.to_owned());
        }
        self.shards.insert(name.to_owned(), shards);
    }

    /// Adds an index whose contents are not available.
    pub(super) fn add_unknown(&mut self, name: &str) {
        if let Some(entry) = EntryPoint::parse(name) {
            let in_directory = self.unknown.entry(entry.family.directory.clone());
            in_directory
                .or_default()
                .insert(name.to_owned(), entry.family);
        }
    }

    /// Returns the files that `index` names, if it is valid.
    pub(super) fn shards_of(&self, index: &str) -> Option<&BTreeSet<String>> {
        self.shards.get(index)
    }

    /// Returns the indexes that name `file`.
    pub(super) fn owners_of(&self, file: &str) -> impl Iterator<Item = &String> {
        self.owners.get(file).into_iter().flatten()
    }

    /// Returns the indexes of unknown contents that might name `file`.
    pub(super) fn possible_owners_of(&self, file: &str) -> impl Iterator<Item = &String> {
        parents(file)
            .filter_map(|directory| self.unknown.get(directory))
            .flatten()
            .filter(move |(_, family)| family.has_format_of(file))
            .map(|(index, _)| index)
    }

    /// Returns the families to which the file `name` belongs, or may belong for all that the indexes say.
    pub(super) fn families_of(&self, name: &str) -> BTreeSet<Family> {
        let family_of = |name: &str| Some(EntryPoint::parse(name)?.family);
        let mut families = BTreeSet::from_iter(family_of(name));
        if !may_have_tensors(name) {
            return families;
        }
        families.extend(self.owners_of(name).filter_map(|index| family_of(index)));
        if families.is_empty() {
            let possible = self.possible_owners_of(name);
            families.extend(possible.filter_map(|index| family_of(index)));
            families.extend(Family::suggested_by(name).filter(|family| !self.describes(family)));
        }
        families
    }

    /// Returns whether `family` has a valid index.
    fn describes(&self, family: &Family) -> bool {
        let names = family.entry_points();
        names.iter().any(|name| self.shards.contains_key(name))
    }
}

/// Removes the byte order mark with which some editors start a text.
pub(super) fn without_bom(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)
}

/// Returns the files that an index in `directory` names, without those outside the tree.
fn parse(directory: &str, bytes: &[u8]) -> Option<BTreeSet<String>> {
    let paths = Index::<IgnoredAny>::parse(bytes)?.shards;
    let names = paths.iter().filter_map(|path| locate(directory, path));
    Some(names.collect())
}

/// Returns the name of the file that `path` reaches from `directory`, unless it leaves the tree.
fn locate(directory: &str, path: &str) -> Option<String> {
    if path.starts_with('/') || path.contains('\0') {
        return None;
    }
    let mut components = Vec::new();
    for component in directory.split('/').chain(path.split('/')) {
        match component {
            "" => {}
            ".." => _ = components.pop()?,
            _ => components.push(component),
        }
    }
    (!components.is_empty()).then(|| components.join("/"))
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::select, test_runner::RngSeed};
    use serde_json::json;

    use super::*;
    use crate::directory::name::is_relative_path;

    const INDEX: &str = "unet/model.safetensors.index.json";
    const PIECES: [&str; 8] = ["/", "/", "..", ".", "a", "é", "\0", ".safetensors"];

    #[test]
    fn index_beyond_the_limit_may_name_anything_of_its_format_below_it() {
        let mut bytes = br#"{"weight_map": {"w": "a.safetensors"}}"#.to_vec();
        bytes.resize(MAX_INDEX_BYTES as usize + 1, b' ');
        let mut indexes = Indexes::default();
        indexes.add(INDEX, &bytes);
        assert_eq!(indexes.shards_of(INDEX), None);
        let count = |file| indexes.possible_owners_of(file).count();
        let files = ["unet/b.safetensors", "unet/b.bin", "unet2/b.safetensors"];
        assert_eq!(files.map(count), [1, 0, 0]);
    }

    #[test]
    fn spellings_of_one_shard_are_one_name() {
        let paths = ["a/b", "./a/b", "././a//b", "/a/b", "../a/b"];
        let weight_map = BTreeMap::from_iter(paths.into_iter().enumerate());
        let text = json!({"metadata": [], "weight_map": weight_map}).to_string();
        let index = Index::<IgnoredAny>::parse(text.as_bytes()).unwrap();
        assert_eq!(Vec::from_iter(index.shards), ["../a/b", "/a/b", "a/b"]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(2000) })]

        #[test]
        fn shards_stay_in_the_tree(pieces in vec(select(&PIECES[..]), 0..8), has_bom: bool, cut in 1..20_usize) {
            let path = pieces.concat();
            let bom = if has_bom { "\u{feff}" } else { "" };
            let text = format!("{bom}{}", json!({"weight_map": {"w": path}}));
            let shards = parse("unet", text.as_bytes()).unwrap();
            prop_assert!(shards.iter().all(|shard| is_relative_path(shard)));
            if is_relative_path(&path) {
                prop_assert_eq!(&shards, &BTreeSet::from([format!("unet/{path}")]));
            } else if path.starts_with('/') || path.starts_with("../../") {
                prop_assert!(shards.is_empty());
            }
            prop_assert_eq!(parse("unet", &text.as_bytes()[..text.len() - cut]), None);
        }
    }
}
