//! `infinicache cached`: lists the models and prefixes that are cached.

use std::io::{self, IsTerminal};

use anyhow::{Context, Result};
use clap::Args;
use infinicache_client::inventory::{CachedEntry, EntryKind, Inventory, Usage};
use serde_json::{Value, json};

use crate::{
    connect::{Servers, run_unconnected},
    exit, human,
    inventory::{self, usage_json},
    key::{Key, escape},
    table::{
        Align::{Left, Right},
        table,
    },
};

const EXAMPLES: &str = "  \
  infinicache cached
  infinicache cached hf://Qwen/Qwen2.5-7B-Instruct
  infinicache cached s3://checkpoints/run-1 --json";

const UNREAD_FILES: &str =
    "files that nobody has read do not count; `infinicache stat NAME` compares with the origin";

#[derive(Args)]
#[command(after_help = exit::help(EXAMPLES))]
pub struct Cached {
    /// A model (hf://OWNER/NAME, oci://REGISTRY/NAME) or a directory (BUCKET/PREFIX, s3://BUCKET/PREFIX) to look into
    name: Option<Key>,

    /// Print JSON
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    servers: Servers,
}

impl Cached {
    pub fn run(self) -> Result<()> {
        let name = self.name.clone().unwrap_or_default();
        inventory::check_name(&name)?;
        run_unconnected(async || {
            let listing = inventory::cached(&self.servers, name.as_ref()).await;
            let inventory =
                listing.with_context(|| format!("cannot list what {} has cached", self.servers))?;
            let output = match &self.name {
                _ if self.json => format!("{:#}\n", document(&inventory)),
                _ if inventory.total.objects > 0 => text(&inventory),
                Some(name) => format!(
                    "nothing of {name} is cached{}\n",
                    inventory::token_hint(name.as_ref())
                ),
                None => "nothing is cached\n".into(),
            };
            exit::print_async(output).await?;
            if !self.json && inventory.total.objects > 0 && io::stderr().is_terminal() {
                exit::notice(UNREAD_FILES);
            }
            Ok(())
        })
    }
}

fn text(inventory: &Inventory) -> String {
    let mut rows = Vec::from_iter(
        inventory
            .entries
            .iter()
            .map(|entry| row(label(entry), &entry.usage)),
    );
    let unlisted = if inventory.unlisted.objects > 0 {
        "(others)"
    } else {
        "(evicted files)"
    };
    for (name, usage) in [
        ("(private or unnamed models)", &inventory.unnamed_models),
        (unlisted, &inventory.unlisted),
    ] {
        if *usage != Usage::default() {
            rows.push(row(name.into(), usage));
        }
    }
    if rows.len() > 1 {
        rows.push(row("(total)".into(), &inventory.total));
    }
    let columns = [
        ("NAME", Left),
        ("OBJECTS", Right),
        ("SIZE", Right),
        ("CACHED", Right),
        ("LAST READ", Left),
        ("STATE", Left),
    ];
    table(columns, &rows)
}

fn label(entry: &CachedEntry) -> String {
    let name = escape(entry.name.as_bytes());
    match entry.kind {
        EntryKind::TopLevel if entry.name.is_empty() => "(keys without a slash)".into(),
        EntryKind::TopLevel => format!("{name} (top level)"),
        _ => name.into_owned(),
    }
}

fn row(name: String, usage: &Usage) -> [String; 6] {
    [
        name,
        usage.objects.to_string(),
        human::bytes(usage.bytes),
        inventory::cached_share(usage),
        inventory::last_read(usage),
        inventory::states(usage),
    ]
}

fn document(inventory: &Inventory) -> Value {
    let entry = |entry: &CachedEntry| {
        let mut fields = usage_json(&entry.usage);
        fields["name"] = json!(entry.name);
        fields["kind"] = json!(match entry.kind {
            EntryKind::Model => "model",
            EntryKind::Prefix => "prefix",
            EntryKind::TopLevel => "top_level",
            _ => "object",
        });
        fields
    };
    json!({
        "entries": Vec::from_iter(inventory.entries.iter().map(entry)),
        "unlisted": usage_json(&inventory.unlisted),
        "unnamed_models": usage_json(&inventory.unnamed_models),
        "total": usage_json(&inventory.total),
    })
}
