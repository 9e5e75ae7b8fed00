//! Forwards requests to node processes. Bodies are streamed in both directions, never buffered.

use std::{
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use axum::{
    body::{Body, Bytes},
    extract::{Request, State},
    http::{HeaderMap, Response, StatusCode, Uri, header},
};
use hyper::body::{Frame, Incoming, SizeHint};
use tokio::{
    net::TcpStream,
    time::{self, Instant},
};
use tracing::debug;

use super::{
    lifecycle::Refusal,
    node::{Admission, NodeHandle},
    nodes::Activator,
};
use crate::http::{self, HttpError};

/// How long a request keeps retrying to connect to a process.
///
/// A process that was just killed refuses connections shortly before its exit is reported.
/// Nothing has been sent at that point, so the request can safely wait for the next process.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The interval between connection attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The timeout for the readiness probe. A process stopped by SIGSTOP does not respond, and the
/// request is forwarded to it anyway.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Forwards a request for `/<node>/<path>` to that node as `/<path>`.
pub(super) async fn forward(
    State(activator): State<Arc<Activator>>,
    mut request: Request,
) -> Response<Body> {
    let Some((name, uri)) = split(request.uri()) else {
        return text(
            StatusCode::NOT_FOUND,
            "expected a path of the form /<node>/<path>",
        );
    };
    let Some(node) = activator.nodes.get(&name) else {
        return text(StatusCode::NOT_FOUND, format!("unknown node {name:?}"));
    };
    *request.uri_mut() = uri;
    if let Some(answer) = node.wakes().injected_response(request.uri().path()).await {
        return answer;
    }
    strip_hop_by_hop(request.headers_mut());
    match exchange(node, request, activator.timing.answer).await {
        Ok(response) => response,
        Err(failure) => {
            debug!(node = name, %failure, "request failed");
            failure.response()
        }
    }
}

async fn exchange(
    node: &NodeHandle,
    request: Request,
    deadline: Duration,
) -> Result<Response<Body>, Failure> {
    let (admission, stream) = connect_to_node(node).await?;
    let answer = time::timeout(deadline, http::exchange(stream, request))
        .await
        .map_err(|_| HttpError::TimedOut(deadline))??;
    let mut response = answer.map(|body| {
        Body::new(Counted {
            body,
            _admission: admission,
        })
    });
    strip_hop_by_hop(response.headers_mut());
    Ok(response)
}

/// Connects to a process of `node` that is not terminating.
///
/// A process that got SIGTERM from elsewhere is replaced. That happens at most once per request,
/// so that a program that is never ready cannot cause an endless series of starts.
async fn connect_to_node(node: &NodeHandle) -> Result<(Admission, TcpStream), Failure> {
    let deadline = Instant::now() + CONNECT_TIMEOUT;
    let mut is_successor = false;
    loop {
        let admission = node.admit().await?;
        match http::connect(admission.address).await {
            Ok(_) if !is_successor && is_terminating(admission.address).await => {
                admission.terminating();
                is_successor = true;
                continue;
            }
            Ok(stream) => return Ok((admission, stream)),
            Err(error) if Instant::now() >= deadline => return Err(error.into()),
            Err(_) => {}
        }
        drop(admission);
        time::sleep(RETRY_INTERVAL).await;
    }
}

/// Returns whether the process reports that it is terminating. Knative's activator probes too.
async fn is_terminating(address: SocketAddr) -> bool {
    let response = http::get(address, "/readyz", PROBE_TIMEOUT).await;
    matches!(response, Ok((StatusCode::SERVICE_UNAVAILABLE, _)))
}

/// The reason why a request got no response from its node.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Http(#[from] HttpError),
}

impl Failure {
    fn response(&self) -> Response<Body> {
        let status = match self {
            Self::Refused(Refusal::StartTimeout(_)) | Self::Http(HttpError::TimedOut(_)) => {
                StatusCode::GATEWAY_TIMEOUT
            }
            Self::Refused(Refusal::Busy(_) | Refusal::Stopping) => StatusCode::SERVICE_UNAVAILABLE,
            Self::Refused(Refusal::Failed(_)) | Self::Http(_) => StatusCode::BAD_GATEWAY,
        };
        text(status, self)
    }
}

fn text(status: StatusCode, line: impl ToString) -> Response<Body> {
    let mut response = Response::new(Body::from(line.to_string() + "\n"));
    *response.status_mut() = status;
    response
}

/// Splits `/<node>/<path>?<query>` into the node and `/<path>?<query>`.
fn split(uri: &Uri) -> Option<(String, Uri)> {
    let (path, query) = match uri.path_and_query()?.as_str().split_once('?') {
        Some((path, query)) => (path, Some(query)),
        None => (uri.path(), None),
    };
    let (name, rest) = path
        .strip_prefix('/')?
        .split_once('/')
        .unwrap_or((&path[1..], ""));
    let uri = match query {
        Some(query) => format!("/{rest}?{query}"),
        None => format!("/{rest}"),
    };
    Some((name.to_owned(), uri.parse().ok()?))
}

/// Removes the hop-by-hop headers, which describe a connection rather than a message.
fn strip_hop_by_hop(headers: &mut HeaderMap) {
    let named: Vec<_> = headers
        .get_all(header::CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .map(|name| name.trim().to_ascii_lowercase())
        .collect();
    for name in named {
        headers.remove(name);
    }
    for name in [
        header::CONNECTION,
        header::TE,
        header::TRAILER,
        header::TRANSFER_ENCODING,
        header::UPGRADE,
    ] {
        headers.remove(name);
    }
    headers.remove("keep-alive");
}

/// A response body that keeps its request counted as in flight until it is dropped.
struct Counted {
    body: Incoming,
    _admission: Admission,
}

impl hyper::body::Body for Counted {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_splits_into_node_and_rest() {
        for (uri, name, rest) in [
            ("/node-1/wake", "node-1", "/wake"),
            ("/node-1/a/b?c=/d?e", "node-1", "/a/b?c=/d?e"),
            ("/node-1/", "node-1", "/"),
            ("/node-1", "node-1", "/"),
            ("/node-1?q", "node-1", "/?q"),
            ("http://host:1/node-1/wake", "node-1", "/wake"),
            ("//wake", "", "/wake"),
        ] {
            let (found, path) = split(&uri.parse().unwrap()).unwrap();
            assert_eq!(
                (found.as_str(), path.to_string().as_str()),
                (name, rest),
                "{uri}"
            );
        }
        assert!(split(&"*".parse().unwrap()).is_none());
    }

    #[test]
    fn hop_by_hop_headers_are_stripped() {
        let mut headers = HeaderMap::new();
        for name in ["connection", "x-hop", "keep-alive", "te", "content-type"] {
            headers.insert(name, "x-hop, close".parse().unwrap());
        }
        strip_hop_by_hop(&mut headers);
        let left: Vec<_> = headers.keys().map(|name| name.as_str()).collect();
        assert_eq!(left, ["content-type"]);
    }
}
