//! A minimal HTTP client that opens a new connection for each request.
//!
//! Connections are not pooled: the servers are local, requests are rare, and a stale connection to
//! a process that has died would cost more than pooling saves.

use std::{error::Error, io, net::SocketAddr, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::{Request, Response, StatusCode, body::Incoming, client::conn::http1, header::HOST};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time,
};

/// The maximum size in bytes of a response body that [`get`] reads. The metrics of 1,000 nodes take 2 MiB.
const MAX_RESPONSE_BYTES: usize = 16 << 20;

/// The error of a failed HTTP request.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// The connection could not be established, so nothing was sent.
    #[error("cannot connect")]
    Connect(#[source] io::Error),
    /// The connection broke: the request may or may not have been received.
    #[error("connection broken")]
    Broken(#[from] hyper::Error),
    /// The response body was truncated or too large.
    #[error("cannot read the response body")]
    ResponseBody(#[source] Box<dyn Error + Send + Sync>),
    /// The request timed out.
    #[error("no response within {0:?}")]
    TimedOut(Duration),
}

/// Opens a TCP connection with `TCP_NODELAY` set.
///
/// # Errors
///
/// If the connection cannot be established.
pub async fn connect(address: SocketAddr) -> Result<TcpStream, HttpError> {
    let stream = TcpStream::connect(address)
        .await
        .map_err(HttpError::Connect)?;
    stream.set_nodelay(true).map_err(HttpError::Connect)?;
    Ok(stream)
}

/// Sends `request`, streaming its body, and waits for the response headers.
///
/// # Errors
///
/// If the connection breaks before the headers arrive.
///
/// # Cancellation
///
/// The connection is closed.
pub async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request<Body>,
) -> Result<Response<Incoming>, HttpError> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // The task ends when the response body has been read or dropped.
    tokio::spawn(connection);
    Ok(sender.send_request(request).await?)
}

/// Sends `GET path`, and returns the status and the complete body.
///
/// # Errors
///
/// If the request fails or does not complete within `deadline`.
pub async fn get(
    address: SocketAddr,
    path: &str,
    deadline: Duration,
) -> Result<(StatusCode, Bytes), HttpError> {
    let get = async { get_over(connect(address).await?, &address.to_string(), path).await };
    time::timeout(deadline, get)
        .await
        .map_err(|_| HttpError::TimedOut(deadline))?
}

/// Like [`get`], over a `stream` to `host`, and without a deadline.
///
/// # Errors
///
/// If the request fails.
pub async fn get_over(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    host: &str,
    path: &str,
) -> Result<(StatusCode, Bytes), HttpError> {
    let request = Request::get(path)
        .header(HOST, host)
        .body(Body::empty())
        .expect("callers pass a valid path");
    let response = exchange(stream, request).await?;
    let status = response.status();
    let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES)
        .collect()
        .await
        .map_err(HttpError::ResponseBody)?;
    Ok((status, body.to_bytes()))
}
