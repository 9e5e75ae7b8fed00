//! A request for metadata, and the older response that it gets while the upstream cannot be asked.

use std::sync::Arc;

use futures_util::{
    FutureExt,
    future::{self, BoxFuture},
};

use crate::{
    credentials::Caller, error::MirrorError, response::MetadataResponse,
    response_store::ResponseStore, upstream::Upstream,
};

/// A request for metadata.
pub(crate) trait MetadataRequest: Clone + Send + Sync + 'static {
    /// Returns a name for it that is unique within its repository.
    fn name(&self) -> String;

    /// Returns whether it names a commit or a digest.
    fn is_immutable(&self) -> bool;

    /// Returns whether clients with credentials may get more than the public response.
    fn is_personal(&self) -> bool {
        false
    }

    /// Returns whether an upstream may forbid it for every repository, so that a 403 says nothing about this one.
    fn is_optional(&self) -> bool {
        false
    }

    /// Returns the branch that it names, if other requests name that too.
    fn branch(&self) -> Option<&str> {
        None
    }

    /// Returns the same request about the commit or digest `version`.
    fn pinned(&self, version: &str) -> Option<Self>;

    /// Sends it to the upstream.
    fn fetch<'a>(
        &'a self,
        upstream: &'a Upstream,
        caller: &'a Caller,
    ) -> BoxFuture<'a, Result<MetadataResponse, MirrorError>>;

    /// Returns the response that follows from the stored responses to other requests, if one does.
    fn derive<'a>(&'a self, _: &'a Stored<'a>) -> BoxFuture<'a, Option<MetadataResponse>> {
        future::ready(None).boxed()
    }
}

/// Returns the name of the response that says which commit a branch has.
pub(crate) fn branch_name(branch: &str) -> String {
    format!("branch {branch}")
}

/// The responses that one caller may still have: its own recent ones, and the public ones.
pub(crate) struct Stored<'a> {
    store: &'a ResponseStore,
    caller: &'a Caller,
    /// The last refusal of an anonymous request for the repository.
    denial: Option<Arc<MetadataResponse>>,
}

impl<'a> Stored<'a> {
    /// Returns `None` if the cache fails. It is then unknown whether another process has seen a
    /// refusal.
    pub(crate) async fn open(store: &'a ResponseStore, caller: &'a Caller) -> Option<Self> {
        let denial = store.last_denial(caller).await.ok()?;
        Some(Self {
            store,
            caller,
            denial,
        })
    }

    /// Returns the last response to exactly this request.
    pub(crate) async fn get(
        &self,
        request: &impl MetadataRequest,
    ) -> Option<Arc<MetadataResponse>> {
        let name = request.name();
        match self.store.recent_own(self.caller, &name) {
            Some(own) => Some(own),
            None => self.public(&name).await,
        }
    }

    /// Returns the response for the last known commit of the request's branch, even if the upstream
    /// gave it to another request. Files of older commits are not mixed in.
    pub(crate) async fn latest(
        &self,
        request: &impl MetadataRequest,
    ) -> Option<Arc<MetadataResponse>> {
        let pointer = match request.branch().map(branch_name) {
            Some(name) => {
                let known = [
                    self.public(&name).await,
                    self.store.recent_own(self.caller, &name),
                ];
                known.into_iter().flatten().max_by_key(|it| it.at_ms)
            }
            None => None,
        };
        let pinned = pointer
            .as_ref()
            .and_then(|it| request.pinned(it.version.as_ref()?));
        let (Some(pointer), Some(pinned)) = (pointer, pinned) else {
            return match self.get(request).await {
                Some(response) => Some(response),
                None => request.derive(self).await.map(Arc::new),
            };
        };
        if let Some(response) = self.get(&pinned).await {
            return Some(response);
        }
        let last = self.get(request).await;
        if last.as_ref().is_some_and(|it| it.at_ms >= pointer.at_ms) {
            return last;
        }
        let derived = pinned.derive(self).await.map(Arc::new);
        derived.or(last.filter(|it| it.version.is_none() || it.version == pointer.version))
    }

    async fn public(&self, name: &str) -> Option<Arc<MetadataResponse>> {
        self.store
            .last_public(self.caller, name, self.denial.as_deref())
            .await
    }
}
