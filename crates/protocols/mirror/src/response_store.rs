//! Keeps the responses of one upstream, each for those who may have it.
//!
//! A response is *public* if the upstream gave it to an anonymous request. Only those are stored in
//! the cache, and outlive their time while the upstream is down. Any other response stays in this
//! process, for the credentials that obtained it, and is never used for longer than `auth-ttl`.

use std::sync::Arc;

use infinicache_engine::Error;

use crate::{
    credentials::{Caller, Identity},
    response::{MetadataResponse, ResponseMap, response_map},
    storage::{Need, Storage},
    upstream::Upstream,
};

/// The responses of one upstream, by repository and name.
pub(crate) struct ResponseStore {
    upstream: Arc<Upstream>,
    storage: Arc<Storage>,
    /// The responses that are not public. Those for anonymous clients are refusals.
    own: ResponseMap<(Identity, String)>,
}

impl ResponseStore {
    pub(crate) fn new(upstream: Arc<Upstream>, storage: Arc<Storage>) -> Self {
        Self {
            upstream,
            storage,
            own: response_map(),
        }
    }

    /// Returns the key for `name` in the caller's repository.
    pub(crate) fn key(&self, caller: &Caller, name: &str) -> String {
        // Every release must use the same keys.
        self.upstream.key("answer", &[&caller.repository, name])
    }

    /// Returns the key of the last refusal of an anonymous request for the caller's repository.
    fn denial_key(&self, caller: &Caller) -> String {
        self.upstream.denial_key(&caller.repository)
    }

    /// Keeps a response that `caller` has obtained, unless a later request has ended before it.
    pub(crate) fn put(&self, caller: &Caller, name: &str, response: Arc<MetadataResponse>) {
        let id = (caller.identity(), self.key(caller, name));
        let known = [
            self.own.get(&id),
            self.storage.copy(&id.1).filter(|_| response.is_public),
        ];
        if known.iter().flatten().any(|it| it.began > response.began) {
            return;
        }
        if response.is_public {
            self.own.remove(&id);
            self.storage.put(id.1, response);
        } else {
            self.own.insert(id, response);
        }
    }

    /// Withdraws all earlier public responses about the repository, after the denial of an anonymous request.
    pub(crate) fn withdraw_repository(&self, caller: &Caller, denial: &Arc<MetadataResponse>) {
        self.storage.put(self.denial_key(caller), denial.clone());
    }

    /// Withdraws the public response that the refusal of an anonymous request contradicts.
    pub(crate) fn withdraw(&self, caller: &Caller, name: &str, refusal: &Arc<MetadataResponse>) {
        // The request that led here has copied the cache's response, if it has one.
        let key = self.key(caller, name);
        if self.storage.copy(&key).is_some_and(|it| it.is_public) {
            self.storage.put(key, refusal.clone());
        }
    }

    /// Returns the last response that the upstream granted to the credentials of `caller`, of any age.
    pub(crate) fn own(&self, caller: &Caller, name: &str) -> Option<Arc<MetadataResponse>> {
        let response = self.own.get(&(caller.identity(), self.key(caller, name)));
        response.filter(|it| it.is_granted())
    }

    /// Like [`Self::own`], but only within `auth-ttl`.
    pub(crate) fn recent_own(&self, caller: &Caller, name: &str) -> Option<Arc<MetadataResponse>> {
        self.own(caller, name)
            .filter(|it| it.is_within(self.upstream.spec.auth_ttl))
    }

    /// Returns whether the upstream has refused this to an anonymous request within `auth-ttl`.
    pub(crate) fn is_private(&self, caller: &Caller, name: &str) -> bool {
        let refusal = self.own.get(&(None, self.key(caller, name)));
        refusal.is_some_and(|it| it.is_within(self.upstream.spec.auth_ttl))
    }

    /// Returns this process's copy of a public response, of any age.
    pub(crate) fn public_copy(&self, caller: &Caller, name: &str) -> Option<Arc<MetadataResponse>> {
        let denial = self.storage.copy(&self.denial_key(caller));
        let copy = self.storage.copy(&self.key(caller, name));
        copy.filter(|it| is_still_public(it, denial.as_deref()))
    }

    /// Returns a public response that `is_fresh` accepts, from this process or else from the cache.
    pub(crate) async fn fresh_public(
        &self,
        caller: &Caller,
        name: &str,
        is_fresh: impl Fn(&MetadataResponse) -> bool,
    ) -> Option<Arc<MetadataResponse>> {
        if let Some(copy) = self.public_copy(caller, name).filter(|it| is_fresh(it)) {
            return Some(copy);
        }
        let (key, denial_key) = (self.key(caller, name), self.denial_key(caller));
        let stored = self.storage.get(&key, Need::Optional).await.ok()?;
        let stored = stored.filter(|it| is_fresh(it))?;
        // Another process may have withdrawn it. A pin would then keep it for a day, although no outage may use it.
        let denial = self.storage.get(&denial_key, Need::Optional).await.ok()?;
        is_still_public(&stored, denial.as_deref()).then_some(stored)
    }

    /// Returns the last refusal that any process has seen for the caller's repository.
    ///
    /// # Errors
    ///
    /// Fails if the cache does, after waiting for it.
    pub(crate) async fn last_denial(
        &self,
        caller: &Caller,
    ) -> Result<Option<Arc<MetadataResponse>>, Error> {
        self.storage
            .get(&self.denial_key(caller), Need::Required)
            .await
    }

    /// Returns the last public response, unless `denial` came after it. Waits for a failing cache.
    pub(crate) async fn last_public(
        &self,
        caller: &Caller,
        name: &str,
        denial: Option<&MetadataResponse>,
    ) -> Option<Arc<MetadataResponse>> {
        let response = self
            .storage
            .get(&self.key(caller, name), Need::Required)
            .await
            .ok()?;
        response.filter(|it| is_still_public(it, denial))
    }
}

fn is_still_public(response: &MetadataResponse, denial: Option<&MetadataResponse>) -> bool {
    response.is_public && denial.is_none_or(|it| it.at_ms < response.at_ms)
}
