//! Passes a `GET` or `HEAD` that is not cached on to the upstream, and streams its response.
//!
//! The caller has checked the path and the repository. Only the client's credentials are sent.

use std::{io, sync::Arc};

use futures_util::{StreamExt, TryStreamExt, stream};
use http::{
    HeaderValue, Method, StatusCode,
    header::{ACCEPT, CONTENT_ENCODING, CONTENT_LENGTH, LINK},
    request::Parts,
};
use infinicache_host::clock;
use infinicache_http::{Body, Response};
use infinicache_origin::WebResponse;
use infinicache_web::headers::links;
use url::Url;

use crate::{
    credentials::Caller,
    error::MirrorError,
    hub::{route, xet},
    reply,
    spec::MirrorKind,
    upstream::Upstream,
};

/// The client's headers that the upstream gets. They also reach download hosts.
const REQUEST_HEADERS: [&str; 10] = [
    "accept",
    "accept-language",
    "git-protocol",
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-range",
    "if-unmodified-since",
    "range",
    "user-agent",
];

/// The starts of the upstream's headers that clients do not get. They describe its connection or
/// its address, lead to Xet, or are rewritten.
const HIDDEN_HEADERS: [&str; 14] = [
    "access-control-",
    "alt-svc",
    "clear-site-data",
    "connection",
    "content-encoding",
    "keep-alive",
    "link",
    "proxy-",
    "set-cookie",
    "strict-transport-security",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "x-xet-",
];

/// Sends `request` for `target`, which is a path and a query at the upstream. `rewrite` returns the
/// mirror's URL for one in a `Link` header, if there is one.
pub(crate) async fn pass_on(
    upstream: &Upstream,
    client: &Caller,
    request: &Parts,
    target: &str,
    rewrite: impl Fn(&Url) -> Option<String>,
) -> Result<Response, MirrorError> {
    let (began, is_hub) = (clock::now(), upstream.spec.kind == MirrorKind::HuggingFace);
    let mut outgoing = upstream.request(request.method.clone(), target);
    for (name, value) in &request.headers {
        let accepts_xet = name == ACCEPT && mentions_xet(value);
        if REQUEST_HEADERS.contains(&name.as_str()) && !accepts_xet {
            outgoing.headers.append(name, value.clone());
        }
    }
    // The client may be able to reach a host that the mirror must not.
    outgoing.returns_other_redirects = true;
    if is_hub {
        let spec = upstream.spec.clone();
        outgoing.redirect_filter = Some(Arc::new(move |url| {
            spec.path_of(url).is_none_or(|path| {
                let repository = route::repository_of(path.trim_end_matches('/'));
                !route::is_xet(&path) && repository.is_none_or(|it| spec.is_allowed(&it))
            })
        }));
    }
    let url = outgoing.url.clone();
    let incoming = upstream.send(&upstream.uncached, client, outgoing).await;
    let incoming = incoming
        .map_err(|error| MirrorError::from(error).after(clock::now() - began, upstream.timeout))
        .inspect_err(|error| upstream.log(error))?;

    // Below `resolve-cache` are the files themselves.
    let is_api =
        is_hub && target.starts_with("/api/") && !target.starts_with("/api/resolve-cache/");
    let content_type = incoming.header("content-type").unwrap_or_default();
    let is_filtered = is_api
        && content_type.starts_with("application/json")
        && incoming.status() == StatusCode::OK;
    let keeps_length = !is_filtered && !incoming.headers().contains_key(CONTENT_ENCODING);

    let mut response = reply::empty(incoming.status());
    for (name, value) in incoming.headers() {
        let is_hidden = HIDDEN_HEADERS
            .iter()
            .any(|it| name.as_str().starts_with(it));
        if !is_hidden && (name != CONTENT_LENGTH || keeps_length) {
            response.headers_mut().append(name, value.clone());
        }
    }
    let headers = incoming.headers().get_all(LINK).into_iter();
    let links = headers.filter_map(|it| it.to_str().ok()).flat_map(links);
    let links = links
        .filter(|it| !it.relations.contains("xet-"))
        .filter_map(|link| {
            let url = url.join(link.target).ok()?;
            let target = rewrite(&url).unwrap_or_else(|| url.into());
            Some(format!("<{target}>{}", link.parameters))
        });
    let links = Vec::from_iter(links).join(", ");
    if !links.is_empty() {
        reply::set(&mut response, "link", &links);
    }
    if request.method == Method::HEAD {
        return Ok(response.map(|_| Body::stream(stream::empty().boxed(), None)));
    }
    let length = response.headers().get(CONTENT_LENGTH);
    let length = length.and_then(|it| it.to_str().ok()?.parse().ok());
    let next = |mut incoming: Box<WebResponse>| async move {
        let piece = incoming.next().await.map_err(io::Error::other)?;
        Ok(piece.map(|it| (it, incoming)))
    };
    let mut body = stream::try_unfold(Box::new(incoming), next)
        .into_stream()
        .boxed();
    if is_filtered {
        body = xet::remove_fields_from_stream(body);
    }
    Ok(response.map(|_| Body::stream(body, length)))
}

fn mentions_xet(value: &HeaderValue) -> bool {
    String::from_utf8_lossy(value.as_bytes())
        .to_ascii_lowercase()
        .contains("vnd.xet")
}
