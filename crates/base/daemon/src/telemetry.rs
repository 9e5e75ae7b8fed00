//! Logs: to standard error, as text or JSON, filtered by a directive.
//!
//! `INFINICACHE_LOG` is a filter such as `info` or `infinicache_node=debug`. It may name spans
//! and their fields, as in `[connection{peer=127.0.0.1:5000}]=debug`.
//! `INFINICACHE_LOG_FORMAT` is `text` or `json`.

use std::{
    env,
    io::{IsTerminal, stderr},
};

use anyhow::{Context, bail};
use tracing_subscriber::{
    EnvFilter, Registry, filter::Targets, layer::Filter, prelude::*, registry,
};

use crate::traces::{self, TraceExporter, TraceOptions};

/// Sends the events of this process to standard error, as the environment says.
///
/// # Errors
///
/// If a variable has a value that means nothing, or logs go somewhere already.
pub fn init_from_env() -> anyhow::Result<()> {
    init(&filter_from_env(), &TraceOptions::default()).map(drop)
}

/// The filter that the environment has.
pub fn filter_from_env() -> String {
    env::var("INFINICACHE_LOG").unwrap_or_else(|_| "info".into())
}

/// Sends those events of this process that pass `filter` to standard error, and its spans where
/// `traces` says, for as long as the exporter is kept.
///
/// # Errors
///
/// If the filter, the format or the collector means nothing, or logs go somewhere already.
pub fn init(filter: &str, traces: &TraceOptions) -> anyhow::Result<Option<TraceExporter>> {
    let filter = parse_filter(filter).with_context(|| format!("unusable log filter {filter:?}"))?;
    let events = tracing_subscriber::fmt::layer()
        .with_writer(stderr)
        // Where there is no place for an event there is none to say so either.
        .log_internal_errors(false)
        .with_ansi(stderr().is_terminal());
    let events = match env::var("INFINICACHE_LOG_FORMAT").as_deref() {
        Ok("json") => events.json().flatten_event(true).boxed(),
        Ok("text" | "") | Err(_) => events.boxed(),
        Ok(other) => bail!("INFINICACHE_LOG_FORMAT is {other:?}, text or json expected"),
    };
    let export = |url| traces::export(url, traces.otlp_sample_ratio);
    let exported = traces.otlp_endpoint.as_deref().map(export).transpose()?;
    let (spans, exporter) = exported.unzip();
    let mut layers = vec![events.with_filter(filter).boxed()];
    layers.extend(spans);
    registry().with(layers).try_init()?;
    Ok(exporter)
}

/// Parses a log filter. Only one that names spans or fields pays for tracking them.
fn parse_filter(filter: &str) -> anyhow::Result<Box<dyn Filter<Registry> + Send + Sync>> {
    Ok(if filter.contains('[') {
        Box::new(EnvFilter::builder().parse(filter)?)
    } else {
        Box::new(filter.parse::<Targets>()?)
    })
}
