//! Sets up logging to standard error, as text or JSON.
//!
//! `INFINICACHE_LOG` is a filter such as `info` or `infinicache_node=debug`. It may name spans
//! and their fields, as in `[connection{peer=127.0.0.1:5000}]=debug`.
//! `INFINICACHE_LOG_FORMAT` is `text` or `json`.

use std::io::{IsTerminal, stderr};

use anyhow::{Context, bail};
use tracing_subscriber::{
    EnvFilter, Registry, filter::Targets, layer::Filter, prelude::*, registry,
};

use crate::{
    moved_targets,
    traces::{self, TraceExporter, TraceOptions},
    variables,
};

/// Sets up logging to standard error, configured by the environment.
///
/// # Errors
///
/// If a variable is invalid, or logging is already set up.
pub fn init_from_env() -> anyhow::Result<()> {
    init(&filter_from_env(), &TraceOptions::default()).map(drop)
}

/// Returns `INFINICACHE_LOG`, or `info` if it is not set.
pub fn filter_from_env() -> String {
    variables::text("INFINICACHE_LOG").unwrap_or_else(|| "info".into())
}

/// Logs the events that pass `filter` to standard error, and exports spans as configured by `traces`
/// until the returned exporter is dropped.
///
/// # Errors
///
/// If the filter, the format or the collector's URL is invalid, or logging is already set up.
pub fn init(filter: &str, traces: &TraceOptions) -> anyhow::Result<Option<TraceExporter>> {
    let filter = parse_filter(filter).with_context(|| format!("invalid log filter {filter:?}"))?;
    let events = tracing_subscriber::fmt::layer()
        .with_writer(stderr)
        // A failure to write to standard error cannot be reported there.
        .log_internal_errors(false)
        .with_ansi(stderr().is_terminal());
    let format = variables::text("INFINICACHE_LOG_FORMAT").map(|it| it.to_ascii_lowercase());
    let events = match format.as_deref() {
        Some("json") => events.json().flatten_event(true).boxed(),
        Some("text") | None => events.boxed(),
        Some(other) => bail!("INFINICACHE_LOG_FORMAT {other:?}: expected text or json"),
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
    let filter = moved_targets::expand(filter);
    Ok(if filter.contains('[') {
        Box::new(EnvFilter::builder().parse(filter)?)
    } else {
        Box::new(filter.parse::<Targets>()?)
    })
}
