//! Describes an object, a directory or a model by the share of it that is cached.

use infinicache_client::inventory::Usage;
use serde_json::{Value, json};

use crate::{human, inventory, key::Key};

/// What a name has turned out to be.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Object,
    Directory,
    Model,
}

/// The size of something, and what the cache has of it.
pub(super) struct Summary {
    name: Key,
    kind: Kind,
    pub(super) has_origin: bool,
    /// True if this cache has flushed the object to its origin.
    pub(super) is_flushed: bool,
    pub(super) usage: Usage,
}

impl Summary {
    pub(super) fn new(name: &Key, kind: Kind, has_origin: bool) -> Self {
        Self {
            name: name.clone(),
            kind,
            has_origin,
            is_flushed: false,
            usage: Usage::default(),
        }
    }

    pub(super) fn text(&self) -> String {
        let Self { name, usage, .. } = self;
        let (title, count) = match self.kind {
            Kind::Object => ("key", String::new()),
            Kind::Directory => (
                "prefix",
                format!(" in {}", human::count(usage.objects as usize, "object")),
            ),
            Kind::Model => (
                "model",
                format!(" in {}", human::count(usage.objects as usize, "file")),
            ),
        };
        format!(
            "{title:8} {name}\n\
             size     {} bytes ({}){count}\n\
             cached   {} bytes ({})\n\
             state    {}\n\
             read     {}\n",
            usage.bytes,
            human::bytes(usage.bytes),
            usage.cached_bytes,
            inventory::cached_share(usage),
            self.state(),
            inventory::last_read(usage),
        )
    }

    fn state(&self) -> String {
        let states = inventory::states(&self.usage);
        match (self.is_flushed, states.is_empty()) {
            (true, true) => "flushed".into(),
            (true, false) => format!("flushed, {states}"),
            (false, true) if self.health() == "uncached" => "only at its origin".into(),
            (false, true) => "evictable".into(),
            (false, false) => states,
        }
    }

    fn health(&self) -> &'static str {
        match self.usage.cached_bytes {
            cached if cached >= self.usage.bytes => "cached",
            0 if self.usage.parked_bytes > 0 => "parked",
            0 => "uncached",
            _ => "partial",
        }
    }

    pub(super) fn json(&self) -> Value {
        let mut fields = inventory::usage_json(&self.usage);
        fields["key"] = json!(self.name.to_text());
        fields["kind"] = json!(match self.kind {
            Kind::Object => "object",
            Kind::Directory => "prefix",
            Kind::Model => "model",
        });
        fields["has_origin"] = json!(self.has_origin);
        fields["flushed"] = json!(self.is_flushed);
        fields["health"] = json!(self.health());
        fields
    }
}
