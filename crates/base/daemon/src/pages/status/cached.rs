//! The models and prefixes on the status page.

use std::cmp::Reverse;

use infinicache_wire::contents::{Contents, Entry, EntryKind, Usage};

use super::units::ago;
use crate::{pages::html::table, units::format_size};

/// The number of entries that get a row. The smaller ones share one.
const MAX_ROWS: usize = 30;

/// The part of a cache's content that needs no login.
#[derive(Clone, Debug)]
pub struct PublicContents {
    /// An overview.
    pub contents: Contents,
    /// False if it leaves out the keys that need a login.
    pub has_all_keys: bool,
}

pub(super) fn render(public: &PublicContents) -> String {
    let contents = &public.contents;
    let mut entries = Vec::from_iter(&contents.entries);
    entries.sort_by_key(|entry| Reverse(entry.usage.cached_bytes));
    let mut others = contents.unlisted;
    for entry in entries.iter().skip(MAX_ROWS) {
        others += entry.usage;
    }
    let named = entries
        .iter()
        .take(MAX_ROWS)
        .map(|entry| row(name(entry), &entry.usage));
    let sums = [
        ("private or unnamed models", contents.unnamed),
        ("others", others),
    ];
    let sums = sums.iter().filter(|(_, usage)| usage.objects > 0);
    let rows =
        Vec::from_iter(named.chain(sums.map(|(name, usage)| row(format!("({name})"), usage))));
    let hidden = if public.has_all_keys {
        ""
    } else {
        " Keys that need a login are not listed: run <code>infinicache cached</code>."
    };
    if rows.is_empty() {
        return format!("<p>Nothing to list.{hidden}</p>");
    }
    let columns = [
        "model or prefix",
        "objects",
        "size",
        "cached",
        "state",
        "last read",
    ];
    format!(
        "{}<small>Objects that nobody has read or written here do not count.{hidden}</small>",
        table(columns, rows.into_iter())
    )
}

fn name(entry: &Entry) -> String {
    match entry.kind {
        EntryKind::TopLevel if entry.name.is_empty() => "(keys without a slash)".into(),
        EntryKind::TopLevel => format!("{} (top level)", entry.name),
        _ => entry.name.clone(),
    }
}

fn row(name: String, usage: &Usage) -> [String; 6] {
    let state = |(state, bytes): (&str, u64)| {
        if bytes >= usage.bytes {
            state.to_owned()
        } else {
            format!("{} {state}", format_size(bytes))
        }
    };
    [
        name,
        usage.objects.to_string(),
        format_size(usage.bytes),
        format!("{} %", usage.cached_percent()),
        Vec::from_iter(usage.states().map(state)).join(", "),
        usage.idle_seconds.map_or("–".into(), ago),
    ]
}
