//! Exports spans to an OpenTelemetry collector with OTLP over HTTP.
//!
//! A dedicated thread sends them from a bounded queue. If the collector is slow or unreachable,
//! spans are dropped and no request is delayed.

use clap::Args;
use tracing_subscriber::{Layer, Registry};

/// The flags that configure trace export.
#[derive(Args, Clone, Debug, Default)]
pub struct TraceOptions {
    /// URL of an OpenTelemetry collector that accepts OTLP over HTTP, usually on port 4318
    #[arg(long, env = "INFINICACHE_OTLP_ENDPOINT", value_name = "URL", value_parser = endpoint)]
    pub otlp_endpoint: Option<String>,

    /// Fraction of traces to export, from 0 to 1
    #[arg(long, env = "INFINICACHE_OTLP_SAMPLE_RATIO", default_value = "0.01", value_name = "RATIO", value_parser = ratio)]
    pub otlp_sample_ratio: f64,
}

fn endpoint(text: &str) -> Result<String, &'static str> {
    let host = text.strip_prefix("http://").filter(|rest| !rest.is_empty());
    let host = host.ok_or("expected http://HOST:PORT")?;
    let base = host.trim_end_matches('/').trim_end_matches("/v1/traces");
    Ok(format!("http://{base}/v1/traces"))
}

fn ratio(text: &str) -> Result<f64, &'static str> {
    let ratio = text.parse().ok().filter(|it| (0.0..=1.0).contains(it));
    ratio.ok_or("expected a number from 0 to 1")
}

/// A guard that flushes the remaining spans when it is dropped.
#[derive(Debug)]
pub struct TraceExporter {
    #[cfg(feature = "otlp")]
    provider: opentelemetry_sdk::trace::SdkTracerProvider,
}

/// The layer that passes spans to the exporter.
type TraceLayer = Box<dyn Layer<Registry> + Send + Sync>;

#[cfg(not(feature = "otlp"))]
pub(crate) fn export(_: &str, _: f64) -> anyhow::Result<(TraceLayer, TraceExporter)> {
    anyhow::bail!("this build does not support trace export: rebuild with --features otlp")
}

/// Starts exporting the fraction `ratio` of traces to `url`.
#[cfg(feature = "otlp")]
pub(crate) fn export(url: &str, ratio: f64) -> anyhow::Result<(TraceLayer, TraceExporter)> {
    use opentelemetry::{KeyValue, trace::TracerProvider};
    use opentelemetry_otlp::{SpanExporter, WithExportConfig};
    use opentelemetry_sdk::{
        Resource,
        trace::{Sampler, SdkTracerProvider},
    };
    use tracing::Level;
    use tracing_subscriber::filter::filter_fn;

    let exporter = SpanExporter::builder().with_http().with_endpoint(url);
    let service = std::env::var("OTEL_SERVICE_NAME");
    let resource = Resource::builder()
        .with_service_name(service.unwrap_or_else(|_| "infinicache-proxy".into()))
        .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")));
    let provider = SdkTracerProvider::builder()
        .with_batch_exporter(exporter.build()?)
        .with_sampler(Sampler::ParentBased(
            Sampler::TraceIdRatioBased(ratio).into(),
        ))
        .with_resource(resource.build())
        .build();
    let wanted = filter_fn(|it| {
        let finest = if it.is_span() {
            Level::DEBUG
        } else {
            Level::INFO
        };
        // Skip the connection span, which can last for days, so that each command is its own trace.
        it.target().starts_with("infinicache") && *it.level() <= finest && it.name() != "connection"
    });
    let layer = tracing_opentelemetry::layer()
        .with_tracer(provider.tracer("infinicache"))
        .with_location(false)
        .with_threads(false)
        .with_filter(wanted);
    Ok((layer.boxed(), TraceExporter { provider }))
}

#[cfg(feature = "otlp")]
impl Drop for TraceExporter {
    fn drop(&mut self) {
        // An unreachable collector must not block shutdown.
        let timeout = std::time::Duration::from_secs(2);
        let _ = self.provider.shutdown_with_timeout(timeout);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_path_is_optional() {
        for named in ["http://c:4318", "http://c:4318/", "http://c:4318/v1/traces"] {
            assert_eq!(endpoint(named).unwrap(), "http://c:4318/v1/traces");
        }
        for wrong in ["", "c:4318", "http://", "https://c"] {
            assert!(endpoint(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn ratio_must_be_between_0_and_1() {
        assert_eq!(["0", "0.5", "1"].map(ratio), [Ok(0.0), Ok(0.5), Ok(1.0)]);
        assert!(["-1", "5", "NaN", ""].map(ratio).iter().all(Result::is_err));
    }
}
