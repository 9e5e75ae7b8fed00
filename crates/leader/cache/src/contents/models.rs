//! Sums up mirrored files by model.
//!
//! A model is private unless the upstream has allowed each of its cached files to an anonymous
//! client, and has refused that client nothing.

use std::sync::Arc;

use infinicache_host::hash::{HashMap, IdMap};
use infinicache_objects::{Database, Object, Retention};
use infinicache_read_through::stored_model_bytes;
use infinicache_wire::{
    Version,
    contents::{Contents, Entry, EntryKind, FileLabel, Scope, Usage},
};

use super::{
    selection::{ModelAccess, Selection},
    usage,
};
use crate::cache::Cache;

/// The maximum number of entries for models, and for the files of one. The rest is only summed up.
const MAX_ENTRIES: usize = 2_000;

#[derive(Default)]
struct ModelSum {
    name: String,
    is_private: bool,
    /// The largest size that one of its pages has recorded.
    recorded_bytes: u64,
    files: Vec<Entry>,
    /// The selected files that have no entry.
    rest: Usage,
}

/// The sum that the pages of one file count toward.
#[derive(Clone, Copy)]
enum Place {
    Unnamed,
    NotSelected,
    /// The index of a model, and of the file's entry if it has one.
    Model(usize, Option<usize>),
}

/// The state of one visit of all objects.
pub(super) struct ModelSums<'a> {
    cache: &'a Cache,
    selection: &'a Selection,
    retention: Arc<Retention>,
    models: Vec<ModelSum>,
    indexes: HashMap<String, usize>,
    /// By the ID of each file's record.
    places: IdMap<Version, Place>,
    unnamed: Usage,
}

impl<'a> ModelSums<'a> {
    pub(super) fn new(cache: &'a Cache, selection: &'a Selection) -> Self {
        Self {
            cache,
            selection,
            retention: cache.objects.retention(),
            models: Vec::new(),
            indexes: HashMap::default(),
            places: IdMap::default(),
            unnamed: Usage::default(),
        }
    }

    /// Counts an object of the mirrors' database.
    pub(super) fn visit(&mut self, object: &Object) {
        let is_wanted = self.selection.model_access() != ModelAccess::Nothing;
        let Some(owner) = object.page_owner().filter(|_| is_wanted) else {
            return;
        };
        let known = self.places.get(&owner.id).copied();
        let place = known.unwrap_or_else(|| {
            let label = self.cache.features.read_through.label_of(object, &owner);
            let place = label.map_or(Place::Unnamed, |label| self.add_file(label));
            self.places.insert(owner.id, place);
            place
        });
        let usage = usage::of_page(object, &owner, known.is_none(), &self.retention);
        match place {
            Place::NotSelected => {}
            Place::Unnamed => self.unnamed += usage,
            Place::Model(model, file) => {
                let model = &mut self.models[model];
                let recorded = object.attributes().and_then(stored_model_bytes);
                model.recorded_bytes = model.recorded_bytes.max(recorded.unwrap_or(0));
                match file {
                    Some(file) => model.files[file].usage += usage,
                    None => model.rest += usage,
                }
            }
        }
    }

    fn add_file(&mut self, label: FileLabel) -> Place {
        if !self.selection.covers_model(&label.model) {
            return Place::NotSelected;
        }
        let index = *self.indexes.entry(label.model.clone()).or_insert_with(|| {
            let denial = Database::MIRRORS.encode(label.denial_key.as_bytes());
            self.models.push(ModelSum {
                name: label.model.clone(),
                is_private: self.cache.objects.peek(&denial).is_some(),
                ..ModelSum::default()
            });
            self.models.len() - 1
        });
        let model = &mut self.models[index];
        // Before the path is checked, so that no path makes a private model look public.
        model.is_private |= !label.is_public;
        if !self.selection.covers_file(&label) {
            return Place::NotSelected;
        } else if !self.selection.is_model(&label.model) || model.files.len() >= MAX_ENTRIES {
            return Place::Model(index, None);
        }
        let file = if label.path.is_empty() {
            &label.digest
        } else {
            &label.path
        };
        model.files.push(Entry {
            name: format!("{}/{file}", label.model),
            digest: Some(label.digest).filter(|digest| !digest.is_empty()),
            ..Entry::default()
        });
        Place::Model(index, Some(model.files.len() - 1))
    }

    pub(super) fn finish(mut self, contents: &mut Contents) {
        let selection = self.selection;
        let mut listed = 0;
        for mut model in self.models {
            let mut usage = model.rest;
            model.files.iter().for_each(|file| usage += file.usage);
            if usage.objects == 0 {
                continue;
            }
            if selection.path().is_empty() {
                let stored = self.cache.features.read_through.model_bytes(&model.name);
                let evicted = stored.max(model.recorded_bytes).saturating_sub(usage.bytes);
                usage.bytes += evicted;
                model.rest.bytes += evicted;
            }
            let private_model = model.is_private.then(|| model.name.clone());
            if model.is_private && selection.model_access() != ModelAccess::All {
                self.unnamed += usage;
            } else if selection.is_model(&model.name) {
                contents.unlisted += model.rest;
                contents
                    .entries
                    .extend(model.files.into_iter().map(|file| Entry {
                        private_model: private_model.clone(),
                        ..file
                    }));
            } else if listed >= MAX_ENTRIES {
                contents.unlisted += usage;
            } else {
                listed += 1;
                contents.entries.push(Entry {
                    name: model.name,
                    kind: EntryKind::Model,
                    usage,
                    private_model,
                    ..Entry::default()
                });
            }
        }
        // For a name, the sum would tell whether a private model of that name is cached.
        if selection.scope == Scope::Overview {
            contents.unnamed = self.unnamed;
        }
    }
}
