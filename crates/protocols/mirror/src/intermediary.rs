//! Recognizes the responses of a firewall or an ingress in front of an upstream.
//!
//! Only headers count, because the response to a `HEAD` has no body.

use infinicache_origin::{OriginError, WebResponse};
use infinicache_web::rate_limit::retry_after;

/// The headers that only a hub, a registry or a login service sends.
const SERVICE_HEADERS: [&str; 5] = [
    "docker-content-digest",
    "docker-distribution-api-version",
    "www-authenticate",
    "x-error-code",
    "x-error-message",
];

fn media_type(response: &WebResponse) -> String {
    let header = response.header("content-type");
    header.unwrap_or_default().to_ascii_lowercase()
}

fn is_from_service(response: &WebResponse) -> bool {
    let has = |name: &&str| response.headers().contains_key(*name);
    SERVICE_HEADERS.iter().any(has) || media_type(response).contains("json")
}

/// Returns whether `response` is text for people, without any sign of a hub or a registry.
pub(crate) fn is_page(response: &WebResponse) -> bool {
    media_type(response).starts_with("text/") && !is_from_service(response)
}

/// Returns whether `response` is HTML, as a maintenance page is.
pub(crate) fn is_html(response: &WebResponse) -> bool {
    media_type(response).contains("html")
}

/// Fails with [`OriginError::Throttled`] if an intermediary refuses the request only for a time.
pub(crate) fn unless_throttled(response: WebResponse) -> Result<WebResponse, OriginError> {
    let status = response.status();
    let may_be_limit = status.is_client_error() && status != 401 && !is_from_service(&response);
    let wait = retry_after(response.headers()).filter(|_| may_be_limit);
    wait.map_or(Ok(response), |it| Err(OriginError::Throttled(it)))
}
