//! The names and sizes of mirrored models.
//!
//! The key of a mirrored file is a hash. Its name is in the attributes of each of its pages, so it
//! lasts exactly as long as any of its bytes, also across a failover.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::{Arc, Weak},
};

use infinicache_host::hash::HashMap;
use infinicache_wire::{Attributes, contents::FileLabel};
use parking_lot::Mutex;

const MODEL: &str = "model";
const PATH: &str = "path";
const DIGEST: &str = "digest";
const PUBLIC: &str = "public";
const DENIAL: &str = "denial";
const MODEL_BYTES: &str = "model-bytes";

/// The number of files of one model whose size is remembered after their eviction. They take about
/// 2 MiB. A model of 1 TB has a few hundred.
const MAX_FILES: usize = 100_000;

/// The models of which this leader has stored pages.
#[derive(Debug, Default)]
pub(crate) struct Models(Mutex<HashMap<String, Weak<Model>>>);

/// The files that have been stored of one model. The records of its files keep it alive.
#[derive(Debug, Default)]
pub(crate) struct Model(Mutex<Files>);

#[derive(Debug, Default)]
struct Files {
    /// By the hash of their path, so that a new revision's file replaces the old one.
    sizes: HashMap<u64, u64>,
    bytes: u64,
}

impl Models {
    /// Counts a file of `size` bytes toward its model, and returns that.
    pub(crate) fn add(&self, label: &FileLabel, size: u64) -> Arc<Model> {
        let mut all = self.0.lock();
        let known = all.get(&label.model).and_then(Weak::upgrade);
        let model = known.unwrap_or_else(|| {
            if all.len() == all.capacity() {
                all.retain(|_, model| model.strong_count() > 0);
            }
            let model = Arc::default();
            all.insert(label.model.clone(), Arc::downgrade(&model));
            model
        });
        drop(all);
        model.add(&label.path, size);
        model
    }

    /// Returns the size of the files that have been stored of the model `name`.
    pub(crate) fn bytes(&self, name: &str) -> u64 {
        let model = self.0.lock().get(name).and_then(Weak::upgrade);
        model.map_or(0, |model| model.bytes())
    }

    /// Forgets the files of the models whose name `matches`.
    pub(crate) fn forget(&self, matches: impl Fn(&str) -> bool) {
        self.0.lock().retain(|name, _| !matches(name));
    }
}

impl Model {
    fn add(&self, path: &str, size: u64) {
        let mut files = self.0.lock();
        // Nothing says which blob replaces which, so their sum would only grow.
        if path.is_empty() || files.sizes.len() >= MAX_FILES {
            return;
        }
        let mut hasher = DefaultHasher::new();
        path.hash(&mut hasher);
        let previous = files.sizes.insert(hasher.finish(), size).unwrap_or(0);
        files.bytes = files.bytes - previous + size;
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.0.lock().bytes
    }
}

/// Returns the attributes for a page of a file, unless its label is too long.
pub(crate) fn page_attributes(label: &FileLabel, model_bytes: u64) -> Option<Attributes> {
    Attributes::new([
        (MODEL, &label.model),
        (PATH, &label.path),
        (DIGEST, &label.digest),
        (PUBLIC, &label.is_public.to_string()),
        (DENIAL, &label.denial_key),
        (MODEL_BYTES, &model_bytes.to_string()),
    ])
    .ok()
}

/// Returns the label in the attributes of a page.
pub(crate) fn stored_label(attributes: &Attributes) -> Option<FileLabel> {
    Some(FileLabel {
        model: attributes.get(MODEL)?.into(),
        path: attributes.get(PATH)?.into(),
        digest: attributes.get(DIGEST)?.into(),
        is_public: attributes.get(PUBLIC)? == "true",
        denial_key: attributes.get(DENIAL)?.into(),
    })
}

/// Returns the size that a page's model had when the page was stored.
pub fn stored_model_bytes(attributes: &Attributes) -> Option<u64> {
    attributes.get(MODEL_BYTES)?.parse().ok()
}
