//! Keeps the answers of one upstream, each for those who may have it.
//!
//! An answer is *public* if the upstream gave it to an anonymous request. Only those are stored in
//! the cache, and outlive their time while the upstream is down. Any other answer stays in this
//! process, for the credentials that obtained it, and is never used for longer than `auth-ttl`.

use std::sync::Arc;

use infinicache_engine::Error;

use crate::{
    answer::{Answer, AnswerMap, answer_map},
    credentials::{Caller, Identity},
    storage::{Need, Storage},
    upstream::Upstream,
};

/// The answers of one upstream, by repository and name.
pub(crate) struct AnswerStore {
    upstream: Arc<Upstream>,
    storage: Arc<Storage>,
    /// The answers that are not public. Those for anonymous clients are refusals.
    own: AnswerMap<(Identity, String)>,
}

impl AnswerStore {
    pub(crate) fn new(upstream: Arc<Upstream>, storage: Arc<Storage>) -> Self {
        Self {
            upstream,
            storage,
            own: answer_map(),
        }
    }

    /// Returns the key for `name` in the caller's repository.
    pub(crate) fn key(&self, caller: &Caller, name: &str) -> String {
        self.upstream.key("answer", &[&caller.repository, name])
    }

    /// Returns the key of the last refusal of an anonymous request for the caller's repository.
    fn denial_key(&self, caller: &Caller) -> String {
        self.upstream.key("denial", &[&caller.repository])
    }

    /// Keeps an answer that `caller` has obtained, unless a later request has ended before it.
    pub(crate) fn put(&self, caller: &Caller, name: &str, answer: Arc<Answer>) {
        let id = (caller.identity(), self.key(caller, name));
        let known = [
            self.own.get(&id),
            self.storage.copy(&id.1).filter(|_| answer.is_public),
        ];
        if known.iter().flatten().any(|it| it.began > answer.began) {
            return;
        }
        if answer.is_public {
            self.own.remove(&id);
            self.storage.put(id.1, answer);
        } else {
            self.own.insert(id, answer);
        }
    }

    /// Withdraws the public answers that the refusal of an anonymous request contradicts.
    pub(crate) fn withdraw(&self, caller: &Caller, name: &str, refusal: &Arc<Answer>) {
        if refusal.is_denied() {
            self.storage.put(self.denial_key(caller), refusal.clone());
        }
        // The request that led here has copied the cache's answer, if it has one.
        let key = self.key(caller, name);
        if self.storage.copy(&key).is_some_and(|it| it.is_public) {
            self.storage.put(key, refusal.clone());
        }
    }

    /// Returns the last answer that the upstream granted to the credentials of `caller`, of any age.
    pub(crate) fn own(&self, caller: &Caller, name: &str) -> Option<Arc<Answer>> {
        let answer = self.own.get(&(caller.identity(), self.key(caller, name)));
        answer.filter(|it| it.is_granted())
    }

    /// Like [`Self::own`], but only within `auth-ttl`.
    pub(crate) fn recent_own(&self, caller: &Caller, name: &str) -> Option<Arc<Answer>> {
        self.own(caller, name)
            .filter(|it| it.is_within(self.upstream.spec.auth_ttl))
    }

    /// Returns whether the upstream has refused this to an anonymous request within `auth-ttl`.
    pub(crate) fn is_private(&self, caller: &Caller, name: &str) -> bool {
        let refusal = self.own.get(&(None, self.key(caller, name)));
        refusal.is_some_and(|it| it.is_within(self.upstream.spec.auth_ttl))
    }

    /// Returns this process's copy of a public answer, of any age.
    pub(crate) fn public_copy(&self, caller: &Caller, name: &str) -> Option<Arc<Answer>> {
        let denial = self.storage.copy(&self.denial_key(caller));
        let copy = self.storage.copy(&self.key(caller, name));
        copy.filter(|it| is_still_public(it, denial.as_deref()))
    }

    /// Returns a public answer that `is_fresh` accepts, from this process or else from the cache.
    pub(crate) async fn fresh_public(
        &self,
        caller: &Caller,
        name: &str,
        is_fresh: impl Fn(&Answer) -> bool,
    ) -> Option<Arc<Answer>> {
        let denial = self.storage.copy(&self.denial_key(caller));
        let is_usable = |it: &Answer| is_fresh(it) && is_still_public(it, denial.as_deref());
        let key = self.key(caller, name);
        self.storage
            .get_unless(&key, is_usable)
            .await
            .filter(|it| is_usable(it))
    }

    /// Returns the last refusal that any process has seen for the caller's repository.
    ///
    /// # Errors
    ///
    /// Fails if the cache does, after waiting for it.
    pub(crate) async fn last_denial(&self, caller: &Caller) -> Result<Option<Arc<Answer>>, Error> {
        self.storage
            .get(&self.denial_key(caller), Need::Required)
            .await
    }

    /// Returns the last public answer, unless `denial` came after it. Waits for a failing cache.
    pub(crate) async fn last_public(
        &self,
        caller: &Caller,
        name: &str,
        denial: Option<&Answer>,
    ) -> Option<Arc<Answer>> {
        let answer = self
            .storage
            .get(&self.key(caller, name), Need::Required)
            .await
            .ok()?;
        answer.filter(|it| is_still_public(it, denial))
    }
}

fn is_still_public(answer: &Answer, denial: Option<&Answer>) -> bool {
    answer.is_public && denial.is_none_or(|it| it.at_ms < answer.at_ms)
}
