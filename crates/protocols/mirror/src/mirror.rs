//! Passes each request on the mirror port to the hub or to the registries.

use std::{fmt, sync::Arc};

use futures_util::{
    FutureExt,
    future::{BoxFuture, join_all},
};
use http::{HeaderValue, StatusCode, request::Parts};
use infinicache_http::{Handler, Request, Response, Store};
use infinicache_origin::OriginOptions;

use crate::{
    access::Access,
    authorization::Authorization,
    credentials_file::CredentialsFile,
    endpoint,
    file::Files,
    hub::{self, Hub, image::Agent, route::Route},
    metrics::MirrorMetrics,
    options::MirrorOptions,
    path,
    registry::{self, Registries, Registry},
    reply,
    responses::Responses,
    spec::{MirrorKind, SpecError, canonical_host},
    storage::Storage,
    upstream::Upstream,
};

/// The mirrors of a process.
pub struct Mirror {
    hub: Option<Hub>,
    registries: Registries,
    credentials: Vec<Arc<CredentialsFile>>,
    /// The value of `X-Forwarded-Prefix` for requests without that header.
    prefix: Option<HeaderValue>,
    pub(crate) storage: Arc<Storage>,
}

impl Mirror {
    /// Creates the mirrors in `options`, which must have passed [`MirrorOptions::check`].
    ///
    /// `store` needs the pool secret. Without a store, every file is streamed from its upstream,
    /// with the same checks of permissions and digests.
    ///
    /// # Errors
    ///
    /// Fails if a `credentials-file` is missing or invalid.
    pub fn new(
        options: &MirrorOptions,
        origins: &OriginOptions,
        store: Option<&Store>,
        metrics: &MirrorMetrics,
    ) -> Result<Arc<Self>, SpecError> {
        let storage = Storage::new(store, options.mirror_cache_timeout);
        let (mut hub, mut all, mut credentials) = (None, Vec::new(), Vec::new());
        for spec in options.mirrors.iter() {
            let upstream = Arc::new(Upstream::new(spec, origins, metrics));
            let access = Access {
                spec: upstream.spec.clone(),
                responses: Responses::new(upstream.clone(), storage.clone(), metrics.clone()),
                own: CredentialsFile::open(spec)?,
            };
            credentials.extend(access.own.clone());
            let files = Files::new(upstream, storage.clone(), metrics.clone());
            match spec.kind {
                MirrorKind::HuggingFace => hub = Some(Hub::new(access, files)),
                MirrorKind::Oci => all.push(Registry { access, files }),
            }
        }
        let registries = Registries {
            all,
            hub: hub.as_ref().map(|it| it.spec().clone()),
        };
        Ok(Arc::new(Self {
            hub,
            registries,
            credentials,
            storage,
            prefix: options
                .mirror_path_prefix
                .as_ref()
                .and_then(|it| it.parse().ok()),
        }))
    }

    /// Returns a task that reloads each `credentials-file` when it changes. If there is none, the
    /// task waits forever.
    pub fn follow_credentials(&self) -> BoxFuture<'static, ()> {
        let following = join_all(self.credentials.iter().map(|it| it.clone().follow()));
        following.then(|_| std::future::pending()).boxed()
    }

    async fn respond(&self, request: Request) -> Response {
        // Clients of a forward proxy would take the mirror's response for that of another host.
        if request.uri().authority().is_some() {
            return hub::error(StatusCode::BAD_REQUEST, "the mirror is not a proxy");
        }
        let (mut request, body) = request.into_parts();
        normalize(&mut request, self.prefix.as_ref());
        let (path, login) = (request.uri.path(), Authorization::of(&request.headers));
        let has_registries = !self.registries.all.is_empty();
        let is_image = path == "/v2" || path.starts_with("/v2/");
        match &self.hub {
            Some(hub) if !is_image => {
                // Docker falls back to the first version of the registry API.
                let credentials = login.for_hub(!path.starts_with("/v1/"), has_registries);
                hub.handle(&request, body, path, credentials).await
            }
            Some(hub) if let Some(path) = self.image_at(hub, &request, &login) => {
                let is_hub_client = Agent::of(&request.headers) == Some(Agent::LlamaCpp)
                    || !has_registries && matches!(login, Authorization::Token(_));
                let credentials = login.for_hub(is_hub_client, true);
                hub.handle(&request, body, &path, credentials).await
            }
            _ if is_image => self.registries.handle(&request, body).await,
            _ => hub::error(
                StatusCode::NOT_FOUND,
                "no hub is mirrored: add --mirror huggingface",
            ),
        }
    }

    /// Returns the hub's path for a request below `/v2/`, unless it is meant for a registry.
    fn image_at(&self, hub: &Hub, request: &Parts, login: &Authorization) -> Option<String> {
        let is_hub = |name: &str| {
            let is_named =
                hub.spec().is_named(name) || canonical_host(name) == canonical_host("hf.co");
            is_named && self.registries.named(name).is_none()
        };
        let path = request.uri.path();
        let (first, rest) = path.strip_prefix("/v2/")?.split_once('/')?;
        let (route, is_host) = (
            Route::parse(path.trim_end_matches('/')),
            first.contains(['.', ':']),
        );
        if let Some(namespace) = registry::namespace_of(request) {
            return is_hub(&namespace).then(|| path.to_owned());
        } else if is_host && is_hub(first) {
            return Some(format!("/v2/{rest}"));
        } else if is_host && (route.is_none() || self.registries.named(first).is_some()) {
            return None;
        } else if self.registries.all.is_empty() {
            return Some(path.to_owned());
        }
        // The name alone does not say which is meant, and trying both would let either stand in for
        // the other's private repositories.
        let name = route?.repository();
        let is_model = match Agent::of(&request.headers) {
            Some(Agent::LlamaCpp) => true,
            Some(Agent::Ollama) => name.contains("gguf"),
            None => false,
        };
        let has_upper_case = name.contains(|it: char| it.is_ascii_uppercase());
        (is_model || has_upper_case || login.is_for_hub()).then(|| path.to_owned())
    }
}

/// Removes repeated slashes from the path, and the prefix of an ingress that has left it there.
fn normalize(request: &mut Parts, configured: Option<&HeaderValue>) {
    let is_announced = request.headers.contains_key(endpoint::PREFIX_HEADER);
    if let Some(prefix) = configured.filter(|_| !is_announced) {
        request
            .headers
            .insert(endpoint::PREFIX_HEADER, prefix.clone());
    }
    let (path, prefix) = (
        path::merge_slashes(request.uri.path()),
        endpoint::prefix(request),
    );
    // An ingress that announces its prefix has usually removed it, and an owner at the hub may have
    // the same name.
    let bare = path.trim_end_matches('/');
    let is_complete = Route::parse(bare).is_some() || registry::route::parse(bare).is_some();
    let rest = path
        .strip_prefix(&prefix)
        .filter(|it| it.starts_with('/') && !(is_announced && is_complete));
    let path = rest.unwrap_or(&path);
    if path != request.uri.path() {
        let query = request.uri.query().map(|it| format!("?{it}"));
        if let Ok(uri) = format!("{path}{}", query.unwrap_or_default()).parse() {
            request.uri = uri;
        }
    }
}

impl Handler for Mirror {
    fn handle(self: Arc<Self>, request: Request) -> BoxFuture<'static, Response> {
        async move {
            let mut response = self.respond(request).await;
            // Anyone can publish a page upstream, and it must not run in the mirror's origin.
            reply::set(&mut response, "content-security-policy", "sandbox");
            response
        }
        .boxed()
    }
}

impl fmt::Debug for Mirror {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mirror").finish_non_exhaustive()
    }
}
