//! Decides which keys and models a request covers.

use std::borrow::Cow;

use bytes::Bytes;
use infinicache_objects::{Database, Namespace, bucket_of};
use infinicache_wire::contents::{ANY_REGISTRY, FileLabel, Scope, is_within, selects_file};

use crate::cache::Cache;

/// A function that returns whether a client may access a key, as the client names it.
pub type KeyFilter = Box<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// The mirrored models that a client may access.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ModelAccess {
    /// No model, and no sum of models.
    Nothing,
    /// The public ones, and the sum of the others.
    Public,
    /// All of them.
    All,
}

/// What the sender of a request may access.
pub struct Viewer {
    /// The keys, or `None` for all in its namespace.
    pub keys: Option<KeyFilter>,
    /// The buckets to which those keys are limited, if they are.
    pub buckets: Option<Vec<String>>,
    /// The models.
    pub models: ModelAccess,
}

/// The subject of one request.
pub(crate) struct Selection {
    namespace: Namespace,
    pub(super) name: Bytes,
    pub(super) scope: Scope,
    viewer: Viewer,
}

impl Selection {
    pub(crate) fn new(namespace: Namespace, name: Bytes, scope: Scope, mut viewer: Viewer) -> Self {
        viewer.buckets.iter_mut().for_each(|names| names.sort());
        Self {
            namespace,
            name,
            scope,
            viewer,
        }
    }

    /// Returns the client's name for `key` of `database`, if the request covers it.
    pub(super) fn key<'a>(&self, database: Database, key: &'a [u8]) -> Option<&'a [u8]> {
        if database != self.namespace.database || database.is_hidden() {
            return None;
        }
        let key = self.namespace.prefix.strip(key)?;
        let is_named = match self.scope {
            Scope::Overview => true,
            Scope::Directory => is_within(&self.name, key),
            Scope::Key => self.name == key,
            Scope::Models { .. } => false,
        };
        (is_named && self.may_access(key)).then_some(key)
    }

    /// Like [`Self::key`], for a stored key that is not internal.
    pub(super) fn stored<'a>(&self, stored: &'a [u8]) -> Option<&'a [u8]> {
        self.key(Database::of(stored), Database::key(stored))
    }

    fn may_access(&self, key: &[u8]) -> bool {
        let is_among = |names: &Vec<String>| {
            bucket_of(key).is_some_and(|bucket| {
                names
                    .binary_search_by(|name| name.as_str().cmp(bucket))
                    .is_ok()
            })
        };
        self.viewer.buckets.as_ref().is_none_or(is_among)
            && self.viewer.keys.as_ref().is_none_or(|allows| allows(key))
    }

    /// Returns the stored form of the name.
    pub(super) fn stored_name(&self) -> Cow<'_, [u8]> {
        self.namespace.encode(&self.name)
    }

    /// Returns whether the name is a key or a directory that the client may access, and has an origin.
    pub(super) fn has_origin(&self, cache: &Cache) -> bool {
        let name = self.stored_name();
        let has_origin =
            |key: &[u8]| self.stored(key).is_some() && cache.features.policies.keys.has_origin(key);
        self.scope != Scope::Overview
            && (has_origin(&name) || has_origin(&[&name[..], b"/"].concat()))
    }

    /// Returns the models that the request may cover.
    pub(super) fn model_access(&self) -> ModelAccess {
        match self.scope {
            Scope::Overview | Scope::Models { .. } => self.viewer.models,
            Scope::Directory | Scope::Key => ModelAccess::Nothing,
        }
    }

    /// Returns whether the name covers `model`. Hubs ignore the case of names.
    pub(super) fn covers_model(&self, model: &str) -> bool {
        self.model_access() != ModelAccess::Nothing
            && (self.scope == Scope::Overview
                || is_within(
                    &self.name.to_ascii_lowercase(),
                    self.spelling(model).as_bytes(),
                ))
    }

    /// Returns whether the name is that of `model` itself.
    pub(super) fn is_model(&self, model: &str) -> bool {
        self.scope != Scope::Overview
            && self
                .name
                .eq_ignore_ascii_case(self.spelling(model).as_bytes())
    }

    /// Returns `model` in lower case, and without its registry if the name has none.
    fn spelling(&self, model: &str) -> String {
        let model = model.to_ascii_lowercase();
        let image = model
            .strip_prefix("oci://")
            .and_then(|rest| rest.split_once('/'));
        match image {
            Some((_, name)) if self.name.starts_with(ANY_REGISTRY.as_bytes()) => {
                let is_short = !self.name[ANY_REGISTRY.len()..].contains(&b'/');
                let name = name
                    .strip_prefix("library/")
                    .filter(|_| is_short)
                    .unwrap_or(name);
                format!("{ANY_REGISTRY}{name}")
            }
            _ => model,
        }
    }

    /// Returns the path that selects files of a model. It is empty for all.
    pub(super) fn path(&self) -> &str {
        match &self.scope {
            Scope::Models { path } => path,
            _ => "",
        }
    }

    pub(super) fn covers_file(&self, label: &FileLabel) -> bool {
        self.covers_model(&label.model) && selects_file(self.path(), &label.path)
    }
}
