//! Traces: the spans of this process go to a collector of OpenTelemetry, by OTLP over HTTP.
//!
//! A thread of its own sends them from a bounded queue. While the collector is slow or away spans are
//! dropped, and no request waits.

use clap::Args;
use tracing_subscriber::{Layer, Registry};

/// The flags that say where traces go.
#[derive(Args, Clone, Debug, Default)]
pub struct TraceOptions {
    /// A collector of OpenTelemetry that takes traces by OTLP over HTTP, usually at its port 4318
    #[arg(long, env = "INFINICACHE_OTLP_ENDPOINT", value_name = "URL", value_parser = endpoint)]
    pub otlp_endpoint: Option<String>,

    /// Which part of all traces is sent, from 0 to 1
    #[arg(long, env = "INFINICACHE_OTLP_SAMPLE_RATIO", default_value = "0.01", value_name = "RATIO", value_parser = ratio)]
    pub otlp_sample_ratio: f64,
}

fn endpoint(text: &str) -> Result<String, &'static str> {
    let host = text.strip_prefix("http://").filter(|rest| !rest.is_empty());
    let host = host.ok_or("http://HOST:PORT expected")?;
    let base = host.trim_end_matches('/').trim_end_matches("/v1/traces");
    Ok(format!("http://{base}/v1/traces"))
}

fn ratio(text: &str) -> Result<f64, &'static str> {
    let ratio = text.parse().ok().filter(|it| (0.0..=1.0).contains(it));
    ratio.ok_or("a number from 0 to 1 expected")
}

/// Sends the spans that are left when it is dropped.
#[derive(Debug)]
pub struct TraceExporter {
    #[cfg(feature = "otlp")]
    provider: opentelemetry_sdk::trace::SdkTracerProvider,
}

/// What hands spans to an exporter.
type TraceLayer = Box<dyn Layer<Registry> + Send + Sync>;

#[cfg(not(feature = "otlp"))]
pub(crate) fn export(_: &str, _: f64) -> anyhow::Result<(TraceLayer, TraceExporter)> {
    anyhow::bail!("this build sends no traces: build it with --features otlp")
}

/// Begins to send that `ratio` of all traces to `url`.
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
        // A connection lasts for days: each of its commands is a trace.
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
        // A collector that is away does not keep the process.
        let timeout = std::time::Duration::from_secs(2);
        let _ = self.provider.shutdown_with_timeout(timeout);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_collector_is_named_with_the_path_of_traces_or_without() {
        for named in ["http://c:4318", "http://c:4318/", "http://c:4318/v1/traces"] {
            assert_eq!(endpoint(named).unwrap(), "http://c:4318/v1/traces");
        }
        for wrong in ["", "c:4318", "http://", "https://c"] {
            assert!(endpoint(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_ratio_is_from_nothing_to_all() {
        assert_eq!(["0", "0.5", "1"].map(ratio), [Ok(0.0), Ok(0.5), Ok(1.0)]);
        assert!(["-1", "5", "NaN", ""].map(ratio).iter().all(Result::is_err));
    }
}
