//! Chooses what the upload of a directory sends, and what it then deletes. It is for the `infinicache` command.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use super::{
    options::DirectoryOptions,
    patterns::Patterns,
    plan,
    record::{RECORD, Record, WORKSPACE, source_of},
    resolve::normalize,
    saves::{GUARD, MANIFEST, SPARE},
    tree::{parents, split},
    weights::{Role, Weights},
};

/// The names of one upload, each relative to its directory. That of a directory ends with a slash.
#[derive(Debug, Default)]
pub struct UploadPlan {
    patterns: Patterns,
    /// The names that are uploaded.
    names: BTreeSet<String>,
    /// The names that exist locally, but have been skipped.
    skipped: BTreeSet<String>,
    /// The records of the fetches that have written to the directory, to one below, or to one above.
    records: Vec<Record>,
}

impl UploadPlan {
    /// Starts the plan of uploading `root` with the patterns of `options`. It blocks.
    pub fn new(root: &Path, options: DirectoryOptions) -> Self {
        let mut plan = Self {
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

    /// Returns whether the upload can make anything obsolete by itself: it has a model, or has been fetched.
    pub fn may_replace(&self) -> bool {
        let mut weights = self.names.iter().filter_map(|name| Weights::parse(name));
        weights.any(|it| it.is_entry_point()) || !self.records.is_empty()
    }

    /// Returns which of the names that are `stored` under `BUCKET/PREFIX/` go after the upload.
    ///
    /// With `deletes_all`, that is all that the directory lacks. Otherwise, it is only the other forms of the uploaded
    /// weights, which a loader might prefer to them.
    pub fn obsolete(
        &self,
        prefix: &str,
        stored: &BTreeSet<String>,
        deletes_all: bool,
    ) -> Vec<String> {
        let mut forms: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for weights in self.names.iter().filter_map(|name| Weights::parse(name)) {
            forms
                .entry(weights.family)
                .or_default()
                .insert(weights.role);
        }
        // An index without a shard is no model. Shards like the uploaded ones may have been uploaded earlier.
        forms.retain(|_, roles| {
            roles.contains(&Role::Single) || roles.contains(&Role::Index) && roles.len() > 1
        });
        let is_rival = |name: &str| {
            Weights::parse(name).is_some_and(|it| {
                forms
                    .get(&it.family)
                    .is_some_and(|roles| !roles.contains(&it.role))
            })
        };
        let own = self
            .names
            .iter()
            .filter(|name| !self.is_fetched(prefix, name));
        let new_families =
            BTreeSet::from_iter(own.filter_map(|name| Some(Weights::parse(name)?.family)));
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
        let goes = |name: &&String| {
            let name = &normalize(name);
            // Weights that a fetch has left out go only if they would hide new ones.
            let hides = || {
                is_rival(name)
                    && Weights::parse(name).is_some_and(|it| new_families.contains(&it.family))
            };
            // A key such as `a//b` has just been uploaded as `a/b`.
            self.names.contains(name)
                || hides()
                || (deletes_all || is_rival(name)) && !self.was_left_out(prefix, name)
        };
        let files = Vec::from_iter(files.into_iter().filter(goes));

        // A fetch hides the marks of a save, so they stay unless they would hide or contradict what is uploaded.
        let changed = BTreeSet::from_iter(files.iter().flat_map(|name| parents(name)));
        let is_void = |directory: &str| {
            let is_complete =
                stored.contains(format!("{directory}/{MANIFEST}").trim_start_matches('/'));
            let has_model = forms.keys().any(|family| family.directory == directory);
            (deletes_all || has_model) && changed.contains(directory)
                || !is_complete && (has_model || deletes_all && directories.contains(directory))
        };
        let marks = marks
            .into_iter()
            .filter(|name| save_directory(name).is_some_and(is_void));
        marks.chain(files).cloned().collect()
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

    fn is_fetched(&self, prefix: &str, name: &str) -> bool {
        self.any_fetch(prefix, name, |name, record, _| {
            record.files.contains_key(name)
        })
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
