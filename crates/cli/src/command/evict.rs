//! `infinicache evict`: drops models and prefixes from the cache, and leaves their origins alone.

use anyhow::{Context, Result, ensure};
use clap::Args;
use infinicache_client::{Name, inventory::Usage};
use infinicache_wire::contents::is_within;

use crate::{
    connect::{Servers, run_unconnected},
    exit::{self, ExitReason, REFUSED},
    human,
    inventory::{self, Port},
    key::{Key, escape},
    name::as_model,
};

const EXAMPLES: &str = "  \
  infinicache evict hf://Qwen/Qwen2.5-7B-Instruct
  infinicache evict 'hf://timm/resnet18.a1_in1k/*.bin'
  infinicache evict s3://models/llama models/mistral/";

#[derive(Args)]
#[command(after_help = exit::help(EXAMPLES))]
pub struct Evict {
    /// A model (hf://OWNER/NAME, oci://REGISTRY/NAME), or a directory or object (BUCKET/PATH, s3://BUCKET/PATH)
    #[arg(required = true, value_name = "NAME")]
    names: Vec<Key>,

    /// Do not print how much was freed
    #[arg(long, short)]
    quiet: bool,

    #[command(flatten)]
    servers: Servers,
}

impl Evict {
    pub fn run(self) -> Result<()> {
        run(&self.servers, &self.names, self.quiet)
    }
}

/// Evicts all `names`, and then fails if any part of them had to stay.
pub(super) fn run(servers: &Servers, names: &[Key], is_quiet: bool) -> Result<()> {
    for name in names {
        // An unset shell variable must not empty the cache.
        ensure!(
            !name.as_ref().is_empty(),
            ExitReason::Invalid("a name is empty".into())
        );
        inventory::check_name(name)?;
    }
    run_unconnected(async || {
        let port = Port::open(servers)
            .await
            .with_context(|| format!("cannot evict from {servers}"))?;
        let mut kept = Vec::new();
        for name in names {
            let eviction = port.evict(name.as_ref()).await;
            let eviction =
                eviction.with_context(|| format!("cannot evict {name} from {servers}"))?;
            let shown = escape(name.as_ref());
            let reasons = reasons(&port, name, &eviction.left).await;
            if eviction.freed_bytes > 0 && !is_quiet {
                exit::print(&format!(
                    "freed {} of {shown}\n",
                    human::bytes(eviction.freed_bytes)
                ))?;
            } else if reasons.is_empty() && !is_quiet {
                let hint = model_hint(&port, name).await.unwrap_or_default();
                exit::print(&format!("nothing of {shown} is in memory{hint}\n"))?;
            }
            kept.extend(
                reasons
                    .into_iter()
                    .map(|reason| format!("{shown}: {reason}")),
            );
        }
        // All but the last are reported here, the last by the caller.
        let Some(summary) = kept.pop() else {
            return Ok(());
        };
        kept.iter().for_each(exit::notice);
        Err(ExitReason::Incomplete {
            summary,
            status: REFUSED,
        }
        .into())
    })
}

/// Returns the advice for a `name` that is that of a cached model without its scheme, or whose files may have another name.
async fn model_hint(port: &Port, name: &Key) -> Option<String> {
    let name = Name::parse(name).ok()?;
    if matches!(name, Name::Repository(_)) {
        return Some(" under that name; a shared file has the name that fetched it first".into());
    }
    let model = as_model(&name)?;
    let inventory = port.cached(model.as_bytes()).await.ok()?;
    (inventory.total.objects > 0).then(|| format!("; for the model, write {model}"))
}

/// Says why each part of `left` stays, and how to free it.
async fn reasons(port: &Port, name: &Key, left: &Usage) -> Vec<String> {
    let key = Name::parse(name)
        .ok()
        .and_then(|name| name.key())
        .unwrap_or_default();
    let mut reasons = Vec::new();
    let mut add = |bytes, reason: &str| {
        if bytes > 0 {
            reasons.push(format!("kept {}, {reason}", human::bytes(bytes)));
        }
    };
    if left.pinned_bytes > 0 {
        let advice = match &pins_of(port, name).await[..] {
            [] => "see `infinicache pin ls`, and run `infinicache pin rm` first".to_owned(),
            pins => format!("run `infinicache pin rm {}` first", pins.join(" ")),
        };
        add(left.pinned_bytes, &format!("which is pinned: {advice}"));
    }
    let bucket = key.split(|byte| *byte == b'/').next().unwrap_or_default();
    add(
        left.unflushed_bytes,
        &format!(
            "which the origin does not have yet: run `infinicache flush {}` first",
            escape(bucket)
        ),
    );
    add(
        left.only_copy_bytes,
        "which has no origin, so this is its only copy: to delete it, use `infinicache del`",
    );
    let explained = left.pinned_bytes + left.unflushed_bytes + left.only_copy_bytes;
    add(
        left.cached_bytes.saturating_sub(explained),
        "which is being read or written, or is shared with a copy: try again later",
    );
    reasons
}

/// Returns the pins that overlap `name`, if the caller may list them.
async fn pins_of(port: &Port, name: &Key) -> Vec<String> {
    let Port::Redis(client) = port else {
        return Vec::new();
    };
    let Ok(name) = Name::parse(name) else {
        return Vec::new();
    };
    let pins = client.proxies().all()[0].pins().await.unwrap_or_default();
    let overlaps = |pin: &String| match (Name::parse(pin), &name) {
        (Ok(Name::Repository(pin)), Name::Repository(name)) => {
            pin.full_name().eq_ignore_ascii_case(&name.full_name())
        }
        (Ok(Name::Image(pin)), Name::Image(name)) => {
            pin.starts_with(name) || name.starts_with(&pin)
        }
        _ => name
            .key()
            .is_some_and(|key| is_within(&key, pin.as_bytes()) || key.starts_with(pin.as_bytes())),
    };
    let names = pins.into_iter().map(|pin| pin.name).filter(overlaps);
    let quote = |pin: String| {
        if pin.contains(['*', ' ']) {
            format!("'{}'", pin.escape_debug())
        } else {
            escape(pin.as_bytes()).into_owned()
        }
    };
    names.map(quote).collect()
}
