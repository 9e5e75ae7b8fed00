//! The pull-through mirror of OCI registries.

pub(crate) mod blob_facts;
mod login;
pub(crate) mod request;
pub(crate) mod route;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use http::{Method, StatusCode, header::AUTHORIZATION, request::Parts};
use infinicache_host::clock;
use infinicache_http::{ByteStream, Response};
use infinicache_origin::OriginError;
use serde_json::json;
use url::Url;

use self::{
    login::TokenRequest,
    request::{IsOpen, RegistryRequest, accepted_types, accepting, headers_for},
    route::Resource,
};
use crate::{
    access::{Access, Grant},
    authorization::{Authorization, Naming, Recipient},
    credentials::Caller,
    digest::Digest,
    endpoint,
    error::MirrorError,
    fetcher::Location,
    file::Files,
    pass_on::pass_on,
    path, reply,
    responses::Responses,
    spec::{DOCKER_HUB, MirrorSpec},
};

/// How long `/v2/` waits to learn whether it can do without a challenge.
const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// The mirror of one registry.
pub(crate) struct Registry {
    pub(crate) access: Access,
    pub(crate) files: Arc<Files>,
}

/// The mirrored registries.
pub(crate) struct Registries {
    pub(crate) all: Vec<Registry>,
    /// The hub on the same port.
    pub(crate) hub: Option<MirrorSpec>,
}

/// The registry that a request means.
struct Selected<'a> {
    registry: &'a Registry,
    naming: Naming,
    /// The name or path, without the registry's.
    rest: &'a str,
}

fn error(status: StatusCode, code: &str, message: &str) -> Response {
    reply::json(
        status,
        &json!({ "errors": [{ "code": code, "message": message }] }),
    )
}

/// Returns the response for a status of the upstream, or of a failure with `message`.
fn failure(status: StatusCode, resource: Option<&Resource>, message: Option<&str>) -> Response {
    let (code, default) = match (status.as_u16(), resource) {
        (401, _) => ("UNAUTHORIZED", "authentication required"),
        (403, _) => ("DENIED", "requested access to the resource is denied"),
        (404, Some(Resource::Blob(_))) => ("BLOB_UNKNOWN", "blob unknown to registry"),
        (404, Some(Resource::Tags) | None) => {
            ("NAME_UNKNOWN", "repository name not known to registry")
        }
        (404, _) => ("MANIFEST_UNKNOWN", "manifest unknown"),
        (429, _) => ("TOOMANYREQUESTS", "too many requests"),
        _ => ("UNKNOWN", "the registry refused the request"),
    };
    error(status, code, message.unwrap_or(default))
}

fn error_response(error: &MirrorError, resource: Option<&Resource>) -> Response {
    error.to_response("pulls", |status, message| {
        failure(status, resource, Some(message))
    })
}

/// Returns the registry that containerd names in the query.
pub(crate) fn namespace_of(request: &Parts) -> Option<String> {
    path::parameter(request.uri.query()?.as_bytes(), "ns")
}

/// Returns the parameters of the query that are `ns`, or else the others.
fn parameters(request: &Parts, is_namespace: bool) -> impl Iterator<Item = &str> {
    let all = request.uri.query().unwrap_or_default().split('&');
    all.filter(move |it| !it.is_empty() && it.starts_with("ns=") == is_namespace)
}

/// Returns the target of the same request with the upstream's `query` for another page.
fn page(request: &Parts, query: &str) -> String {
    let query = Vec::from_iter(parameters(request, true).chain([query])).join("&");
    format!(
        "{}{}?{query}",
        endpoint::prefix(request),
        request.uri.path()
    )
}

/// Asks the client to log in, if `response` says that it must.
fn challenge(
    request: &Parts,
    response: &mut Response,
    namespace: Option<&str>,
    name: Option<&str>,
) {
    if response.status() == StatusCode::UNAUTHORIZED {
        let url = endpoint::own_url(request);
        let challenge = login::challenge(url.as_deref(), namespace, name);
        reply::set(response, "www-authenticate", &challenge);
    }
}

impl Registries {
    pub(crate) async fn handle(&self, request: &Parts, body: ByteStream) -> Response {
        let is_read = matches!(request.method, Method::GET | Method::HEAD);
        let mut response = match request.uri.path().trim_end_matches('/') {
            login::TOKEN_PATH if is_read || request.method == Method::POST => {
                let read = TokenRequest::read(request, body).await;
                read.map_or_else(|it| error_response(&it, None), |it| self.issue_token(&it))
            }
            _ if !is_read => error(
                StatusCode::METHOD_NOT_ALLOWED,
                "UNSUPPORTED",
                "the mirror is read-only",
            ),
            "/v2" => self.ping(request).await,
            _ => self.read(request).await,
        };
        reply::set(
            &mut response,
            "docker-distribution-api-version",
            "registry/2.0",
        );
        response
    }

    /// Most clients send their credentials only if this request is challenged.
    async fn ping(&self, request: &Parts) -> Response {
        let anonymous = &Caller::default();
        let is_open = |responses: Arc<Responses>| async move {
            let metadata = clock::within(PING_TIMEOUT, responses.get(&IsOpen, anonymous)).await;
            metadata
                .and_then(Result::ok)
                .is_some_and(|it| it.header("x-open").is_some())
        };
        let all = Vec::from_iter(
            self.all
                .iter()
                .map(|it| is_open(it.access.responses.clone())),
        );
        if request.headers.contains_key(AUTHORIZATION) || !join_all(all).await.contains(&false) {
            return reply::json(StatusCode::OK, &json!({}));
        }
        let mut response = failure(StatusCode::UNAUTHORIZED, None, None);
        let registry = namespace_of(request).and_then(|it| self.named(&it));
        challenge(
            request,
            &mut response,
            registry.map(Registry::namespace),
            None,
        );
        response
    }

    fn issue_token(&self, request: &TokenRequest) -> Response {
        let namespace = request
            .service
            .as_deref()
            .filter(|it| self.named(it).is_some());
        let selected = self.select(namespace, &request.name);
        request.issue(selected.map(|it| self.recipient(&it)).as_ref())
    }

    /// Returns the registry with this namespace, or else with this host.
    pub(crate) fn named(&self, name: &str) -> Option<&Registry> {
        let exact = self
            .all
            .iter()
            .find(|it| it.namespace().eq_ignore_ascii_case(name));
        exact.or_else(|| self.all.iter().find(|it| it.access.spec.is_named(name)))
    }

    /// Returns the registry that a request for `name` means.
    fn select<'a>(&'a self, namespace: Option<&str>, name: &'a str) -> Option<Selected<'a>> {
        let selected = |registry, naming, rest| Selected {
            registry,
            naming,
            rest,
        };
        if let Some(namespace) = namespace {
            return Some(selected(self.named(namespace)?, Naming::Namespace, name));
        }
        // As in an image reference, only a first part with a dot or a port names a registry.
        let default = selected(
            self.named(DOCKER_HUB).or(self.all.first())?,
            Naming::Default,
            name,
        );
        let Some((first, rest)) = name.split_once('/').filter(|it| it.0.contains(['.', ':']))
        else {
            return Some(default);
        };
        // Otherwise the default registry would get a password that is meant for another.
        let is_only = self.all.len() == 1 && default.registry.namespace() != DOCKER_HUB;
        let named = self
            .named(first)
            .map(|it| selected(it, Naming::Prefix, rest));
        named.or(is_only.then_some(default))
    }

    fn recipient<'a>(&'a self, selected: &Selected<'a>) -> Recipient<'a> {
        let others = self
            .all
            .iter()
            .filter(|it| !std::ptr::eq(*it, selected.registry));
        Recipient {
            spec: &selected.registry.access.spec,
            id: selected.registry.files.upstream.id(),
            others: others.map(|it| &*it.access.spec).chain(&self.hub).collect(),
            naming: selected.naming,
        }
    }

    async fn read(&self, request: &Parts) -> Response {
        let invalid = || {
            error(
                StatusCode::BAD_REQUEST,
                "NAME_INVALID",
                "invalid repository name or query",
            )
        };
        let (path, namespace) = (request.uri.path(), namespace_of(request));
        if !path::is_valid(path, request.uri.query()) {
            return invalid();
        }
        // `end` is the path after the name, for a request that is passed on.
        let parsed = route::parse(path.trim_end_matches('/'));
        let (given, end) = route::split_name(path.strip_prefix("/v2/").unwrap_or_default());
        let given = parsed.as_ref().map_or(given, |it| &it.0);
        // With the slash, the name of a registry alone selects it too.
        let directory = format!("{given}/");
        let selector = if parsed.is_some() { given } else { &directory };
        let Some(selected) = self.select(namespace.as_deref(), selector) else {
            return error(
                StatusCode::NOT_FOUND,
                "NAME_UNKNOWN",
                "this registry is not mirrored",
            );
        };
        let (registry, name) = (selected.registry, selected.rest.trim_end_matches('/'));
        // A registry that decodes a slash there could find another name in the path.
        let hides_slash = parsed.is_none() && end.to_ascii_lowercase().contains("%2f");
        if hides_slash || !name.is_empty() && !route::is_name(&name.to_ascii_lowercase()) {
            return invalid();
        }
        let client = Caller {
            repository: registry.repository(name),
            credentials: Authorization::of(&request.headers)
                .for_registry(&self.recipient(&selected)),
        };
        // Few registries have names in upper case, and only they know what those mean.
        let resource = parsed
            .as_ref()
            .map(|it| &it.1)
            .filter(|_| route::is_name(name));
        let result = match resource {
            Some(resource) => registry.serve(request, resource, &client).await,
            None => registry.pass_on(request, end, &client).await,
        };
        let mut response = result.unwrap_or_else(|it| error_response(&it, resource));
        let is_named = namespace.is_some() || name.is_empty();
        let service = is_named.then(|| registry.namespace());
        challenge(
            request,
            &mut response,
            service,
            (!name.is_empty()).then_some(given),
        );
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
        &self.access.spec.namespace
    }

    /// Returns the upstream's name for a client's. An empty name stays empty.
    fn repository(&self, name: &str) -> String {
        let spec = &self.access.spec;
        match name {
            "" => String::new(),
            _ if spec.is_docker_hub() && spec.project.is_empty() && !name.contains('/') => {
                format!("library/{name}")
            }
            _ => format!("{}{name}", spec.project),
        }
    }

    /// Passes on a request for `end`, which is a path in the client's repository or in the registry.
    async fn pass_on(
        &self,
        request: &Parts,
        end: &str,
        client: &Caller,
    ) -> Result<Response, MirrorError> {
        let (spec, repository) = (&self.access.spec, &client.repository);
        let is_allowed = match &**repository {
            "" => !spec.is_restricted() && spec.project.is_empty(),
            repository => spec.is_allowed(repository),
        };
        if !is_allowed {
            return Err(MirrorError::NotAllowed);
        }
        let path = path::merge_slashes(&format!("/v2/{repository}/{end}"));
        let query = Vec::from_iter(parameters(request, false)).join("&");
        let target = if query.is_empty() {
            path.clone()
        } else {
            format!("{path}?{query}")
        };
        let rewrite = |url: &Url| {
            let is_next_page = url.path().ends_with(path.trim_end_matches('/'));
            is_next_page.then(|| page(request, url.query().unwrap_or_default()))
        };
        pass_on(&self.files.upstream, client, request, &target, rewrite).await
    }

    /// Answers a request that is cached.
    async fn serve(
        &self,
        request: &Parts,
        resource: &Resource,
        client: &Caller,
    ) -> Result<Response, MirrorError> {
        let began = clock::now();
        let variant = match resource {
            Resource::Tag(_) => accepted_types(&request.headers),
            Resource::Tags | Resource::Referrers(_) => {
                Vec::from_iter(parameters(request, false)).join("&")
            }
            Resource::Manifest(_) | Resource::Blob(_) => String::new(),
        };
        let lookup = RegistryRequest {
            resource: resource.clone(),
            variant,
        };
        let grant = self.access.get(&lookup, client).await?;
        // The tag may move while its manifest is fetched.
        let digest = grant.metadata.version.as_deref().and_then(Digest::parse);
        let Some(digest) = digest.filter(|_| matches!(resource, Resource::Tag(_))) else {
            return self.reply(request, resource, grant, began).await;
        };
        match self
            .reply(request, &Resource::Manifest(digest), grant, began)
            .await
        {
            // The tag has moved and its old manifest is deleted, or the registry serves manifests
            // only by tag.
            Err(MirrorError::Upstream(OriginError::NotFound)) => {
                let grant = self.access.renew(&lookup, client).await?;
                self.reply(request, resource, grant, began).await
            }
            result => result,
        }
    }

    /// Sends the response of a grant, or the content of `resource` if the response only describes that.
    async fn reply(
        &self,
        request: &Parts,
        resource: &Resource,
        Grant {
            metadata,
            downloader,
        }: Grant,
        began: Instant,
    ) -> Result<Response, MirrorError> {
        if !metadata.is_granted() {
            return Ok(failure(metadata.status(), Some(resource), None));
        }
        let digest = metadata.version.as_deref().and_then(Digest::parse);
        let (Some(size), Some(digest)) = (metadata.size, digest) else {
            let mut response = reply::of_metadata(&metadata);
            if let Some((_, next)) = metadata.next.as_ref().and_then(|it| it.split_once('?')) {
                let link = format!("<{}>; rel=\"next\"", page(request, next));
                reply::set(&mut response, "link", &link);
            }
            return Ok(response);
        };
        let location = Location {
            path: resource.path(&downloader.repository),
            headers: match resource {
                Resource::Tag(_) => accepting(&accepted_types(&request.headers)),
                _ => headers_for(resource),
            },
            caller: downloader,
            size,
        };
        let file = self
            .files
            .open(location, String::new(), Some(digest), &metadata);
        reply::of_file(request, &metadata, file, began).await
    }
}
