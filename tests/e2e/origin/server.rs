//! A web server for the objects `KIND-SIZE`, whose kind selects how it misbehaves.

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::SeqCst},
    },
};

use axum::{
    Router,
    body::Body,
    extract::{Path, State},
    http::{HeaderMap, Response},
    routing::get,
};
use futures_util::{StreamExt, stream};
use tokio::{net::TcpListener, sync::RwLock};

use crate::values::Value;

const PIECE: u64 = 64 << 10;

/// Responses stop at this offset while a test holds the gate.
pub(super) const GATED_FROM: u64 = 2 << 20;

#[derive(Default)]
pub(super) struct Server {
    pub(super) url: String,
    /// The version of all objects, starting at 0.
    pub(super) writer: AtomicU32,
    pub(super) requests: AtomicU32,
    pub(super) sent: AtomicU64,
    pub(super) is_down: AtomicBool,
    pub(super) gate: RwLock<()>,
}

impl Server {
    pub(super) async fn start() -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Arc::new(Self {
            url: format!("http://{}", listener.local_addr().unwrap()),
            ..Self::default()
        });
        let routes = Router::new().route("/{name}", get(respond));
        tokio::spawn(axum::serve(listener, routes.with_state(server.clone())).into_future());
        server
    }

    /// Returns the number of requests and of bytes sent since the last call.
    pub(super) fn traffic(&self) -> (u32, u64) {
        (self.requests.swap(0, SeqCst), self.sent.swap(0, SeqCst))
    }
}

async fn respond(
    State(server): State<Arc<Server>>,
    Path(name): Path<String>,
    headers: HeaderMap,
) -> Response<Body> {
    let (kind, size) = name.split_once('-').unwrap();
    let (size, writer) = (size.parse::<u64>().unwrap(), server.writer.load(SeqCst));
    let number = server.requests.fetch_add(1, SeqCst);
    let header = |name| headers.get(name).map(|it| it.to_str().unwrap());
    let (etag, mut response) = (format!("\"{writer}\""), Response::builder());
    let refusal = match kind {
        _ if server.is_down.load(SeqCst) => Some(500),
        "denied" => Some(403),
        "limited" if number == 2 => Some(429),
        _ if header("if-match").is_some_and(|it| it != etag) => Some(412),
        _ if header("if-none-match") == Some(&etag) => Some(304),
        _ => None,
    };
    if let Some(status) = refusal {
        return response.status(status).body(Body::empty()).unwrap();
    }
    let mut range = 0..size;
    if !matches!((kind, writer), ("untagged" | "chunked", _) | ("young", 0)) {
        response = response
            .header("etag", etag)
            .header("accept-ranges", "bytes");
        if let Some(asked) = header("range").filter(|_| kind != "unranged") {
            let (first, last) = asked
                .strip_prefix("bytes=")
                .unwrap()
                .split_once('-')
                .unwrap();
            range = first.parse().unwrap()..size.min(last.parse().unwrap_or(size) + 1);
            let span = format!("bytes {}-{}/{size}", range.start, range.end - 1);
            response = response.status(206).header("content-range", span);
        }
    }
    if kind != "chunked" {
        response = response.header("content-length", range.end - range.start);
    }
    let end = range.end;
    let pieces = stream::iter(range.step_by(PIECE as usize)).then(move |at| {
        let server = server.clone();
        async move {
            if at >= GATED_FROM {
                drop(server.gate.read().await);
            }
            let piece = Value::new(writer, size).part(at, end.min(at + PIECE));
            server.sent.fetch_add(piece.len() as u64, SeqCst);
            Ok::<_, Infallible>(piece)
        }
    });
    response.body(Body::from_stream(pieces)).unwrap()
}
