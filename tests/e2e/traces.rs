//! Tests the spans that an OpenTelemetry collector receives.

use std::sync::{Arc, Mutex};

use axum::{Router, body::Bytes, routing::post};
use opentelemetry_proto::tonic::{
    collector::trace::v1::ExportTraceServiceRequest, trace::v1::Span,
};
use prost::Message;
use tokio::net::TcpListener;

use crate::{
    cluster::{Cluster, until},
    stored::holders,
    values::Value,
};

/// Starts a cache that sends all its traces to `collector`.
async fn traced(collector: &TcpListener) -> Cluster {
    let url = format!("http://{}", collector.local_addr().unwrap());
    Cluster::start(|up| {
        up.nodes(4)
            .code(2, 1)
            .env("INFINICACHE_OTLP_ENDPOINT", url)
            .env("INFINICACHE_OTLP_SAMPLE_RATIO", 1)
            .env("OTEL_BSP_SCHEDULE_DELAY", 100)
    })
    .await
}

/// Runs a collector on `listener`, and returns the list to which it adds the spans.
fn collect(listener: TcpListener) -> Arc<Mutex<Vec<Span>>> {
    let spans = Arc::<Mutex<Vec<Span>>>::default();
    let kept = spans.clone();
    let receive = async move |body: Bytes| {
        let request = ExportTraceServiceRequest::decode(body).unwrap();
        let scopes = request
            .resource_spans
            .into_iter()
            .flat_map(|it| it.scope_spans);
        kept.lock().unwrap().extend(scopes.flat_map(|it| it.spans));
    };
    let routes = Router::new().route("/v1/traces", post(receive));
    tokio::spawn(axum::serve(listener, routes).into_future());
    spans
}

#[tokio::test]
async fn set_trace_has_wakes_and_commit_but_no_key() {
    let collector = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let cluster = traced(&collector).await;
    let spans = collect(collector);
    let find = async |matches: &dyn Fn(&Span) -> bool| {
        let check = async || spans.lock().unwrap().iter().find(|it| matches(it)).cloned();
        until("the span arrives", check).await
    };
    let mut client = cluster.raw().await;
    client.set("secret-key", &Value::new(1, 1_000_000)).await;

    let commit = find(&|it| it.name == "commit").await;
    let set = find(&|it| it.span_id == commit.parent_span_id).await;
    assert_eq!((&*set.name, &*set.parent_span_id), ("command", &[][..]));
    assert!(format!("{:?}", set.attributes).contains("\"set\""));
    find(&|it| it.name == "wake" && it.trace_id == set.trace_id).await;

    holders(&cluster, "secret-key").await[0].kill();
    let repair = find(&|it| it.name == "repair").await;
    let write = |span: Span| span.attributes.into_iter().find(|it| it.key == "write");
    assert_eq!(write(repair).unwrap(), write(commit).unwrap());
    assert!(!format!("{spans:?}").contains("secret-key"));
}

#[tokio::test]
async fn unresponsive_collector_blocks_no_command() {
    let collector = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let cluster = traced(&collector).await;
    let mut client = cluster.raw().await;
    // More spans than the export queue holds.
    for _ in 0..5_000 {
        assert_eq!(client.ask("PING").await, "+PONG");
    }
}
