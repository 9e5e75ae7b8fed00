//! The pull-through mirror of OCI registries.

mod login;
pub(crate) mod question;
pub(crate) mod route;

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use http::{Method, StatusCode, header::AUTHORIZATION, request::Parts};
use infinicache_host::clock;
use infinicache_http::Response;
use serde_json::json;
use url::form_urlencoded;

use self::{
    question::{IsOpen, RegistryQuestion},
    route::Resource,
};
use crate::{
    answers::Answers, credentials::Caller, digest::Digest, error::MirrorError, fetcher::Location,
    file::Files, path, reply,
};

/// The registry of images whose names have none.
const DOCKER_HUB: &str = "docker.io";

/// How long `/v2/` waits to learn whether it can do without a challenge.
const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// The mirror of one registry.
pub(crate) struct Registry {
    pub(crate) answers: Arc<Answers>,
    pub(crate) files: Arc<Files>,
}

/// The mirrored registries.
pub(crate) struct Registries(pub(crate) Vec<Registry>);

fn error(status: StatusCode, code: &str, message: &str) -> Response {
    reply::json(
        status,
        &json!({ "errors": [{ "code": code, "message": message }] }),
    )
}

/// Returns the response for a status of the upstream, or of a failure with `message`.
fn failure(status: StatusCode, resource: &Resource, message: Option<String>) -> Response {
    let (code, default) = match (status.as_u16(), resource) {
        (401, _) => ("UNAUTHORIZED", "authentication required"),
        (403, _) => ("DENIED", "requested access to the resource is denied"),
        (404, Resource::Blob(_)) => ("BLOB_UNKNOWN", "blob unknown to registry"),
        (404, Resource::Tags) => ("NAME_UNKNOWN", "repository name not known to registry"),
        (404, _) => ("MANIFEST_UNKNOWN", "manifest unknown"),
        (429, _) => ("TOOMANYREQUESTS", "too many requests"),
        _ => ("UNKNOWN", "the registry refused the request"),
    };
    error(status, code, message.as_deref().unwrap_or(default))
}

/// Returns the first value of a parameter in the query.
fn parameter(request: &Parts, name: &str) -> Option<String> {
    let mut pairs = form_urlencoded::parse(request.uri.query()?.as_bytes());
    Some(pairs.find(|it| it.0 == name)?.1.into_owned())
}

impl Registries {
    pub(crate) async fn handle(&self, request: &Parts) -> Response {
        let route = route::parse(request.uri.path());
        let mut response = match (request.uri.path(), &route) {
            _ if !matches!(request.method, Method::GET | Method::HEAD) => error(
                StatusCode::METHOD_NOT_ALLOWED,
                "UNSUPPORTED",
                "the mirror is read-only",
            ),
            ("/v2" | "/v2/", _) => self.ping(request).await,
            (login::TOKEN_PATH, _) => self.issue_token(request),
            (_, Some((name, resource))) => self.pull(request, name, resource).await,
            (_, None) => error(
                StatusCode::NOT_FOUND,
                "UNSUPPORTED",
                "the mirror serves only manifests, blobs, tags and referrers",
            ),
        };
        if response.status() == StatusCode::UNAUTHORIZED {
            let (url, name) = (reply::own_url(request), route.as_ref().map(|it| &*it.0));
            // Only a request with a valid namespace and name gets this far.
            let challenge =
                login::challenge(url.as_deref(), parameter(request, "ns").as_deref(), name);
            reply::set(&mut response, "www-authenticate", &challenge);
        }
        reply::set(
            &mut response,
            "docker-distribution-api-version",
            "registry/2.0",
        );
        response
    }

    /// Most clients send their credentials only if this request is challenged.
    async fn ping(&self, request: &Parts) -> Response {
        let anonymous = &Caller {
            repository: String::new(),
            credentials: None,
        };
        let is_open = |answers: Arc<Answers>| async move {
            let answer = clock::within(PING_TIMEOUT, answers.get(&IsOpen, anonymous)).await;
            answer
                .and_then(Result::ok)
                .is_some_and(|it| it.header("x-open").is_some())
        };
        let all = Vec::from_iter(self.0.iter().map(|it| is_open(it.answers.clone())));
        if request.headers.contains_key(AUTHORIZATION) || !join_all(all).await.contains(&false) {
            return reply::json(StatusCode::OK, &json!({}));
        }
        failure(StatusCode::UNAUTHORIZED, &Resource::Tags, None)
    }

    fn issue_token(&self, request: &Parts) -> Response {
        let scope = parameter(request, "scope").unwrap_or_default();
        let name = scope.strip_prefix("repository:").unwrap_or_default();
        let named = parameter(request, "service").and_then(|it| self.named(&it));
        let registry = named.or_else(|| Some(self.select(None, name)?.0));
        login::issue_token(
            &request.headers,
            registry.map_or(0, |it| it.files.upstream.id()),
        )
    }

    fn named(&self, namespace: &str) -> Option<&Registry> {
        let by = |name: fn(&Registry) -> &str| {
            self.0
                .iter()
                .find(|it| name(it).eq_ignore_ascii_case(namespace))
        };
        by(Registry::namespace).or_else(|| by(|it| it.files.upstream.spec.url.authority()))
    }

    /// Returns the registry that a request means, and the repository's name there.
    fn select<'a>(&self, namespace: Option<&str>, name: &'a str) -> Option<(&Registry, &'a str)> {
        if let Some(namespace) = namespace {
            return Some((self.named(namespace)?, name));
        }
        // As in an image reference, only a first part with a dot or a port names a registry.
        if let Some((first, rest)) = name.split_once('/')
            && first.contains(['.', ':'])
            && let Some(registry) = self.named(first)
        {
            return Some((registry, rest));
        }
        Some((self.named(DOCKER_HUB).or(self.0.first())?, name))
    }

    async fn pull(&self, request: &Parts, name: &str, resource: &Resource) -> Response {
        let query = request.uri.query().unwrap_or_default();
        let namespace = parameter(request, "ns");
        let Some((registry, name)) = self.select(namespace.as_deref(), name) else {
            return error(
                StatusCode::NOT_FOUND,
                "NAME_UNKNOWN",
                "this registry is not mirrored",
            );
        };
        if !route::is_name(name) || query.len() >= path::MAX_LEN {
            return error(
                StatusCode::BAD_REQUEST,
                "NAME_INVALID",
                "invalid repository name or query",
            );
        }
        let is_official = registry.files.upstream.spec.is_docker_hub() && !name.contains('/');
        let caller = Caller {
            repository: format!("{}{name}", if is_official { "library/" } else { "" }),
            credentials: login::credentials(&request.headers, registry.files.upstream.id()),
        };
        let variant = match resource {
            Resource::Tag(_) => question::accepted_types(&request.headers),
            Resource::Tags | Resource::Referrers(_) => {
                Vec::from_iter(query.split('&').filter(|it| !it.starts_with("ns="))).join("&")
            }
            Resource::Manifest(_) | Resource::Blob(_) => String::new(),
        };
        let question = RegistryQuestion {
            resource: resource.clone(),
            variant,
        };
        let result = registry.respond(request, question, caller).await;
        let mut response =
            result.unwrap_or_else(|it| failure(it.status(), resource, Some(it.to_string())));
        reply::set(
            &mut response,
            "oci-namespace",
            namespace.as_deref().unwrap_or(registry.namespace()),
        );
        response
    }
}

impl Registry {
    fn namespace(&self) -> &str {
        &self.files.upstream.spec.namespace
    }

    async fn respond(
        &self,
        request: &Parts,
        question: RegistryQuestion,
        caller: Caller,
    ) -> Result<Response, MirrorError> {
        let began = clock::now();
        let answer = self.answers.get(&question, &caller).await?;
        if !answer.is_granted() {
            return Ok(failure(answer.status(), &question.resource, None));
        }
        let digest = answer.version.as_deref().and_then(Digest::parse);
        let (Some(size), Some(digest)) = (answer.size, digest) else {
            let mut response = reply::of_answer(&answer);
            if let Some((_, next)) = answer.next.as_ref().and_then(|it| it.split_once('?')) {
                let own = request.uri.query().unwrap_or_default().split('&');
                let query = Vec::from_iter(own.filter(|it| it.starts_with("ns=")).chain([next]));
                let link = format!("<{}?{}>; rel=\"next\"", request.uri.path(), query.join("&"));
                reply::set(&mut response, "link", &link);
            }
            return Ok(response);
        };
        // The tag may move while its manifest is fetched.
        let resource = match question.resource {
            Resource::Tag(_) => Resource::Manifest(digest.clone()),
            resource => resource,
        };
        let location = Location {
            path: resource.path(&caller.repository),
            headers: question::headers_for(&resource),
            caller,
            size,
        };
        let file = self.files.open(location, Some(digest), answer.is_public);
        reply::of_file(request, &answer, file, began).await
    }
}
