//! Chooses what the upload of a directory sends, and what it then deletes. It is for the `infinicache` command.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::Read,
    path::{Path, PathBuf},
};

use serde::Deserialize;

use super::{
    indexes::{Indexes, MAX_INDEX_BYTES, without_bom},
    options::DirectoryOptions,
    patterns::Patterns,
    plan,
    record::{RECORD, Record, WORKSPACE, Written, source_of},
    replacement::{Models, Replacement, families_in},
    save_rules::StoredManifest,
    saves::{GUARD, MANIFEST, SPARE},
    tree::{Found, Tree, normalize, parents, split},
    weights::{EntryPoint, Family, Role, is_index, join, may_be_weights},
};

const CONFIG: &str = "config.json";

/// The setting with which a configuration overrides the names that transformers looks for.
#[derive(Deserialize)]
struct Configuration {
    transformers_weights: String,
}

/// The names of one upload, each relative to its directory. That of a directory ends with a slash.
#[derive(Clone, Debug, Default)]
pub struct UploadPlan {
    root: PathBuf,
    patterns: Patterns,
    /// The names that are uploaded.
    names: BTreeSet<String>,
    /// The names that exist locally, but have been skipped.
    skipped: BTreeSet<String>,
    /// The records of the fetches that have written to the directory, to one below, or to one above.
    records: Vec<Record>,
    replacement: Replacement,
    /// The stored configurations that stay, and name other weights than the uploaded ones.
    diverting: BTreeSet<String>,
    /// The stored manifests beside and above the uploaded models.
    manifests: BTreeMap<String, StoredManifest>,
}

impl UploadPlan {
    /// The number of bytes to read of an index. One that has as many is too large.
    pub const INDEX_READ_BYTES: u64 = MAX_INDEX_BYTES + 1;

    /// Starts the plan of uploading `root` with the patterns of `options`. It blocks.
    pub fn new(root: &Path, options: DirectoryOptions) -> Self {
        let mut plan = Self {
            root: root.to_owned(),
            patterns: options.patterns,
            ..Self::default()
        };
        for directory in root.canonicalize().iter().flat_map(|root| root.ancestors()) {
            plan.read_record(directory);
        }
        plan
    }

    /// Reads the record of a directory, if it has one. It blocks.
    pub fn read_record(&mut self, directory: &Path) {
        if directory.join(RECORD).exists() {
            self.records
                .extend(plan::open(directory).map(|(_, record)| record));
        }
    }

    /// Returns whether `name` is, or is in, a record of this library or of `hf download`.
    pub fn is_record(name: &str) -> bool {
        let is_own = |part: &str| {
            part.starts_with('.') && part.ends_with(WORKSPACE)
                || part.starts_with(".infinicache-")
                || part == RECORD
        };
        name.split('/').any(is_own) || format!("/{name}").contains("/.cache/huggingface/")
    }

    /// Returns whether the upload concerns `name`.
    pub fn selects(&self, name: &str) -> bool {
        !Self::is_record(name) && self.patterns.selects(name)
    }

    /// Returns whether a pattern excludes `name`, as a file or as a directory.
    pub fn excludes(&self, name: &str) -> bool {
        let exclude = self.patterns.exclude.clone();
        let patterns = Patterns {
            exclude,
            ..Patterns::default()
        };
        !patterns.selects(name) || !patterns.selects(&format!("{name}/"))
    }

    /// Adds a name that is uploaded.
    pub fn add(&mut self, name: &str) {
        self.names.insert(name.to_owned());
    }

    /// Keeps what has this name, or is below it, from being deleted.
    pub fn skip(&mut self, name: &str) {
        self.skipped.insert(name.to_owned());
    }

    /// Returns whether a fetch has been interrupted, so that files are absent that nobody has deleted.
    pub fn is_incomplete(&self) -> bool {
        self.records
            .iter()
            .any(|record| !record.unfinished.is_empty())
    }

    /// Returns whether `name` can be weights, or their index.
    pub fn is_weights(name: &str) -> bool {
        may_be_weights(name)
    }

    /// Takes the stale indexes out of an upload to `BUCKET/PREFIX/`, and returns their names. It blocks.
    ///
    /// When transformers saves a single file over shards, it deletes those and leaves their index. In the bucket, that
    /// index would keep the old shards in use.
    pub fn drop_stale_indexes(&mut self, prefix: &str) -> Vec<String> {
        let mut stale = BTreeSet::new();
        for name in &self.names {
            let single = EntryPoint::parse(name).filter(|entry| entry.role == Role::Single);
            let Some(single) = single else { continue };
            let mut indexes = single.family.rivals();
            indexes.retain(|it| is_index(it) && self.names.contains(it) && self.lacks_shard(it));
            // A source may have both forms, of which the patterns of a fetch have left out the shards.
            if !indexes.is_empty() && !self.is_as_fetched(prefix, name) {
                stale.extend(indexes);
            }
        }
        self.names.retain(|name| !stale.contains(name));
        Vec::from_iter(stale)
    }

    /// Returns whether the local `index` names a file that the disk lacks.
    fn lacks_shard(&self, index: &str) -> bool {
        let mut bytes = Vec::new();
        let reading = File::open(self.root.join(index))
            .and_then(|file| file.take(Self::INDEX_READ_BYTES).read_to_end(&mut bytes));
        let mut indexes = Indexes::default();
        indexes.add(index, &bytes);
        let mut shards = indexes.shards_of(index).into_iter().flatten();
        reading.is_ok() && shards.any(|shard| !self.root.join(shard).exists())
    }

    /// Returns whether the upload can make anything obsolete by itself: it has a model, or has been fetched.
    pub fn may_replace(&self) -> bool {
        families_in(&self.names).next().is_some() || !self.records.is_empty()
    }

    /// Returns the names of the uploaded indexes.
    pub fn indexes(&self) -> Vec<String> {
        Vec::from_iter(self.names.iter().filter(|name| is_index(name)).cloned())
    }

    /// Adds the contents that one of the [uploaded indexes](Self::indexes) has had before the upload.
    pub fn add_overwritten_index(&mut self, name: &str, bytes: &[u8]) {
        self.replacement.before.add(name, bytes);
    }

    /// Returns those of the names `stored` after the upload whose contents the cleanup needs: indexes, manifests and
    /// configurations.
    pub fn files_to_read(&self, stored: &BTreeSet<String>) -> Vec<String> {
        let candidates = self.replacement.candidates(&self.names);
        let may_go =
            |name: &String| !self.names.contains(name) && candidates.contains(&normalize(name));
        // Any other index could name a file that would go.
        let needs_all = stored.iter().any(may_go);
        let mut others = BTreeSet::new();
        for Family { directory, .. } in families_in(&self.names) {
            let config = join(&directory, CONFIG);
            others.extend(parents(&config).map(|parent| join(parent, MANIFEST)));
            if !self.names.contains(&config) {
                others.insert(config);
            }
        }
        let is_needed = |name: &&String| {
            others.contains(*name) || is_index(name) && (needs_all || self.names.contains(*name))
        };
        Vec::from_iter(stored.iter().filter(is_needed).cloned())
    }

    /// Adds the contents of one of the [files to read](Self::files_to_read).
    pub fn add_stored_file(&mut self, name: &str, bytes: &[u8]) {
        match split(name) {
            (directory, CONFIG) => {
                let config = serde_json::from_slice::<Configuration>(without_bom(bytes));
                let named = config.map(|it| normalize(&join(directory, &it.transformers_weights)));
                if named.is_ok_and(|weights| !self.names.contains(&weights)) {
                    self.diverting.insert(name.to_owned());
                }
            }
            (_, MANIFEST) => {
                let manifest = StoredManifest::parse(bytes);
                self.manifests
                    .extend(manifest.map(|manifest| (name.to_owned(), manifest)));
            }
            _ => self.replacement.after.add(&normalize(name), bytes),
        }
    }

    /// Returns the names among those that are `stored` which might keep a loader from taking just the uploaded weights.
    pub fn rivals(&self, stored: &BTreeSet<String>) -> Vec<String> {
        let mut rivals = self.replacement.rivals(&self.names, stored);
        rivals.extend(self.diverting.intersection(stored).cloned());
        Vec::from_iter(rivals)
    }

    /// Returns the name and the new contents of each manifest that stays, and names replaced or `obsolete` files. Store
    /// them before the deletion, or the directory would look damaged.
    pub fn amended_manifests(
        &self,
        stored: &BTreeSet<String>,
        obsolete: &[String],
    ) -> Vec<(String, Vec<u8>)> {
        if self.manifests.is_empty() {
            return Vec::new();
        }
        let models = self.replacement.models(&self.names, stored);
        let obsolete = BTreeSet::from_iter(obsolete.iter().cloned());
        // An index without its shards replaces nothing. One with them brings those that an earlier upload has stored.
        let mut written = self.names.clone();
        written.retain(|name| !is_index(name));
        for entry_point in models.into_values().flatten() {
            let shards = self.replacement.after.shards_of(entry_point);
            written.extend(shards.into_iter().flatten().chain([entry_point]).cloned());
        }
        let amended = self.manifests.iter().filter_map(|(name, manifest)| {
            let directory = name.strip_suffix(MANIFEST)?;
            let below = |names: &BTreeSet<String>| {
                let relative = names.iter().filter_map(|it| it.strip_prefix(directory));
                BTreeSet::from_iter(relative.map(str::to_owned))
            };
            let contents = manifest.amended(&below(&obsolete), &below(&written))?;
            (!obsolete.contains(name)).then(|| (name.clone(), contents))
        });
        amended.collect()
    }

    /// Returns which of the names that are `stored` under `BUCKET/PREFIX/` go after the upload. It blocks.
    ///
    /// With `deletes_all`, that is all that the directory lacks. Otherwise, it is only the form of the weights that the
    /// uploaded ones replace, as far as the added indexes tell.
    pub fn obsolete(
        &self,
        prefix: &str,
        stored: &BTreeSet<String>,
        deletes_all: bool,
    ) -> Vec<String> {
        let directories = BTreeSet::from_iter(self.names.iter().flat_map(|name| parents(name)));
        let is_absent = |name: &&String| {
            let plain = normalize(name) + if name.ends_with('/') { "/" } else { "" };
            let is_local = self.names.contains(*name)
                || plain
                    .strip_suffix('/')
                    .is_some_and(|it| directories.contains(it))
                || parents(&format!("{plain}/")).any(|it| self.skipped.contains(it));
            !name.is_empty() && !is_local && self.selects(&plain)
        };
        let (marks, files): (Vec<_>, Vec<_>) = stored
            .iter()
            .filter(is_absent)
            .partition(|name| save_directory(name).is_some());
        let models = self.replacement.models(&self.names, stored);
        let replaced = self.replaced(prefix, &models, &files);
        let goes = |name: &&String| {
            let plain = &normalize(name);
            // A key such as `a//b` has just been uploaded as `a/b`.
            self.names.contains(plain)
                || replaced.contains(plain)
                || deletes_all && !self.was_left_out(prefix, plain)
        };
        let files = Vec::from_iter(files.into_iter().filter(goes));

        // A fetch hides the marks of a save, so they stay unless they would hide or contradict what is uploaded. A
        // manifest that only loses replaced weights is amended instead, so that a step stays in its run.
        let changed = BTreeSet::from_iter(files.iter().flat_map(|name| parents(name)));
        let mut lost = BTreeSet::from_iter(files.iter().copied());
        lost.retain(|file| !replaced.contains(*file));
        let is_void = |directory: &str| {
            let name = join(directory, MANIFEST);
            let manifest = self.manifests.get(&name);
            let named = manifest.into_iter().flat_map(|it| &it.files);
            let named = BTreeSet::from_iter(named.map(|file| join(directory, file)));
            let is_complete = stored.contains(&name) && named.is_subset(stored);
            let loses_file = manifest.is_none() || named.iter().any(|file| lost.contains(file));
            let has_model = models.keys().any(|family| family.directory == directory);
            deletes_all && changed.contains(directory) && loses_file
                || !is_complete && (has_model || deletes_all && directories.contains(directory))
        };
        let mut void = BTreeSet::from_iter(marks.iter().filter_map(|name| save_directory(name)));
        void.retain(|directory| is_void(directory));
        let marks = marks
            .iter()
            .copied()
            .filter(|name| save_directory(name).is_some_and(|directory| void.contains(directory)));
        marks.chain(files.iter().copied()).cloned().collect()
    }

    /// Returns the weights that `models` replace among the stored files which are `absent` from the upload.
    fn replaced(&self, prefix: &str, models: &Models<'_>, absent: &[&String]) -> BTreeSet<String> {
        let mut absent = BTreeSet::from_iter(absent.iter().map(|name| normalize(name)));
        absent.retain(|name| !self.names.contains(name));
        let is_own = |family: &Family| {
            let entry_points = models[family].iter().copied();
            let shards = entry_points
                .clone()
                .filter_map(|name| self.replacement.after.shards_of(name));
            entry_points
                .chain(shards.flatten())
                .any(|name| self.names.contains(name) && !self.is_as_fetched(prefix, name))
        };
        // The answer may take a read of the whole model.
        let mut own = BTreeMap::new();
        self.replacement.replaced(models, |name, family| {
            // Weights that a fetch has left out go only for those of the user.
            absent.contains(name)
                && (!self.was_left_out(prefix, name)
                    || *own.entry(family.clone()).or_insert_with(|| is_own(family)))
        })
    }

    /// Returns whether `holds` for a fetch from a prefix above the object `name`, given that object's name there, the
    /// record and the patterns. Release 0.4 records none.
    fn any_fetch(
        &self,
        prefix: &str,
        name: &str,
        holds: impl Fn(&str, &Record, Option<&Patterns>) -> bool,
    ) -> bool {
        let url = format!("infinicache://{prefix}{name}");
        self.records.iter().any(|record| {
            let last = source_of(&record.source);
            record.patterns.keys().chain([&last]).any(|source| {
                url.strip_prefix(source)
                    .is_some_and(|name| holds(name, record, record.patterns.get(source)))
            })
        })
    }

    /// Returns whether the file `name` has been fetched from its place, and is not known to have been edited.
    fn is_as_fetched(&self, prefix: &str, name: &str) -> bool {
        self.any_fetch(prefix, name, |recorded, record, _| {
            let written = record.files.get(recorded);
            written.is_some_and(|written| self.is_edited(name, written) != Some(true))
        })
    }

    /// Returns whether the file `name` has other bytes than were `written`, if that can be found out.
    fn is_edited(&self, name: &str, written: &Written) -> Option<bool> {
        let mut tree = Tree::open(&self.root).ok()??;
        match tree.look(name).ok()? {
            found if written.unchanged(found).is_some() => Some(false),
            Found::File(stamp) if stamp.size != written.size => Some(true),
            Found::File(_) if written.knows_bytes() => {
                Some(!written.has_bytes(&tree.read(name).ok()?).ok()?)
            }
            _ => None,
        }
    }

    /// Returns whether the patterns of a fetch have kept the object `name` from this disk.
    fn was_left_out(&self, prefix: &str, name: &str) -> bool {
        self.any_fetch(prefix, name, |name, record, patterns| {
            !record.files.contains_key(name) && !patterns.is_some_and(|it| it.selects(name))
        })
    }
}

/// Returns the directory of the save that `name` marks, or of whose spare it is a part.
fn save_directory(name: &str) -> Option<&str> {
    if let Some(spare) = parents(name).find(|it| split(it).1 == SPARE.trim_end_matches('/')) {
        return Some(split(spare).0);
    }
    let (directory, file) = split(name);
    matches!(file, GUARD | MANIFEST).then_some(directory)
}
