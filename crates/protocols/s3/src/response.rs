//! Builds responses.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, future::BoxFuture, stream};
use http::{HeaderName, HeaderValue, StatusCode, header};
use infinicache_http::{Body, Response};
use tokio::time;

use crate::{
    error::Result,
    xml::{DECLARATION, Xml},
};

/// How long a client waits for a byte during a long operation.
pub(crate) const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// The result of an operation. Its body is the root element of a document, or empty.
pub(crate) type Outcome = http::Response<String>;

pub(crate) fn empty(status: StatusCode) -> Response {
    let mut response = Response::default();
    *response.status_mut() = status;
    response
}

pub(crate) fn document(xml: Xml) -> Response {
    root_element(&xml.finish())
}

/// Returns a response with the status, headers and document of `outcome`.
pub(crate) fn of_outcome(outcome: Outcome) -> Response {
    let (head, root) = outcome.into_parts();
    let mut response = match &root[..] {
        "" => Response::default(),
        root => root_element(root),
    };
    *response.status_mut() = head.status;
    response.headers_mut().extend(head.headers);
    response
}

/// Returns a response with the document that has this root element.
fn root_element(text: &str) -> Response {
    with_xml_type([DECLARATION, text].concat().into())
}

fn with_xml_type(body: Body) -> Response {
    let mut response = Response::new(body);
    set(&mut response, header::CONTENT_TYPE, "application/xml");
    response
}

/// Sets a header, unless its name or value is not valid in HTTP.
pub(crate) fn set(response: &mut Response, name: impl TryInto<HeaderName>, value: &str) {
    if let (Ok(name), Ok(value)) = (name.try_into(), HeaderValue::from_bytes(value.as_bytes())) {
        response.headers_mut().insert(name, value);
    }
}

/// Returns the outcome of `operation`. If that takes long, the response lacks its headers, and starts
/// with spaces that keep the client from timing out. As in S3, an error then has the status 200.
pub(crate) async fn eventually(
    mut operation: BoxFuture<'static, Result<Outcome>>,
) -> Result<Response> {
    if let Ok(result) = time::timeout(KEEP_ALIVE_INTERVAL, &mut operation).await {
        return Ok(of_outcome(result?));
    }
    let rest = stream::unfold(Some(operation), async |operation| {
        let mut operation = operation?;
        Some(
            match time::timeout(KEEP_ALIVE_INTERVAL, &mut operation).await {
                Ok(Ok(outcome)) => (outcome.into_body(), None),
                Ok(Err(error)) => (error.to_xml().finish(), None),
                Err(_) => (" ".into(), Some(operation)),
            },
        )
    });
    let pieces = stream::iter([DECLARATION.to_owned()]).chain(rest);
    let pieces = pieces.map(|text| Ok(Bytes::from(text)));
    Ok(with_xml_type(Body::stream(pieces.boxed(), None)))
}
