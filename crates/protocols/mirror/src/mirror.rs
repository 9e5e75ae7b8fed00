//! Passes each request on the mirror port to the hub or to the registries.

use std::{fmt, sync::Arc};

use futures_util::{FutureExt, future::BoxFuture};
use http::StatusCode;
use infinicache_http::{Handler, Request, Response, Store};
use infinicache_origin::OriginOptions;

use crate::{
    answers::Answers,
    file::Files,
    hub::{self, Hub},
    metrics::MirrorMetrics,
    options::{MirrorKind, MirrorOptions},
    registry::{Registries, Registry},
    reply,
    storage::Storage,
    upstream::Upstream,
};

/// The mirrors of a process.
pub struct Mirror {
    hub: Option<Hub>,
    registries: Registries,
}

impl Mirror {
    /// Creates the mirrors in `options`, which must have passed [`MirrorOptions::check`].
    ///
    /// `store` needs the pool secret. Without a store, every file is streamed from its upstream,
    /// with the same checks of permissions and digests.
    pub fn new(
        options: &MirrorOptions,
        origins: &OriginOptions,
        store: Option<&Store>,
        metrics: &MirrorMetrics,
    ) -> Arc<Self> {
        let storage = Storage::new(store, options.mirror_cache_timeout);
        let (mut hub, mut registries) = (None, Vec::new());
        for spec in &options.mirrors {
            let upstream = Arc::new(Upstream::new(spec, origins, metrics));
            let answers = Answers::new(upstream.clone(), storage.clone(), metrics.clone());
            let files = Files::new(upstream, storage.clone(), metrics.clone());
            match spec.kind {
                MirrorKind::HuggingFace => hub = Some(Hub::new(answers, files)),
                MirrorKind::Oci => registries.push(Registry { answers, files }),
            }
        }
        let registries = Registries(registries);
        Arc::new(Self { hub, registries })
    }

    async fn respond(&self, request: Request) -> Response {
        let path = request.uri().path();
        let is_registry =
            (path == "/v2" || path.starts_with("/v2/")) && !self.registries.0.is_empty();
        match &self.hub {
            // Clients of a forward proxy would take the mirror's answer for that of another host.
            _ if request.uri().authority().is_some() => {
                hub::error(StatusCode::BAD_REQUEST, "the mirror is not a proxy")
            }
            _ if is_registry => self.registries.handle(&request.into_parts().0).await,
            Some(hub) => hub.handle(request).await,
            None => hub::error(
                StatusCode::NOT_FOUND,
                "no hub is mirrored: add --mirror huggingface",
            ),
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
