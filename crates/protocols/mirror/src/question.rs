//! A request for metadata, and the older answer that it gets while the upstream cannot be asked.

use std::sync::Arc;

use futures_util::{
    FutureExt,
    future::{self, BoxFuture},
};

use crate::{
    answer::Answer, answer_store::AnswerStore, credentials::Caller, error::MirrorError,
    upstream::Upstream,
};

/// A request for metadata.
pub(crate) trait Question: Clone + Send + Sync + 'static {
    /// Returns a name for it that is unique within its repository.
    fn name(&self) -> String;

    /// Returns whether it names a commit or a digest.
    fn is_immutable(&self) -> bool;

    /// Returns whether clients with credentials may get more than the public answer.
    fn is_personal(&self) -> bool {
        false
    }

    /// Returns the branch that it names, if other questions name that too.
    fn branch(&self) -> Option<&str> {
        None
    }

    /// Returns the same question about the commit or digest `version`.
    fn pinned(&self, version: &str) -> Option<Self>;

    /// Asks the upstream.
    fn ask<'a>(
        &'a self,
        upstream: &'a Upstream,
        caller: &'a Caller,
    ) -> BoxFuture<'a, Result<Answer, MirrorError>>;

    /// Returns the answer that follows from the stored answers to other questions, if one does.
    fn derive<'a>(&'a self, _: &'a Stored<'a>) -> BoxFuture<'a, Option<Answer>> {
        future::ready(None).boxed()
    }
}

/// Returns the name of the answer that says which commit a branch has.
pub(crate) fn branch_name(branch: &str) -> String {
    format!("branch {branch}")
}

/// The answers that one caller may still have: its own recent ones, and the public ones.
pub(crate) struct Stored<'a> {
    store: &'a AnswerStore,
    caller: &'a Caller,
    /// The last refusal of an anonymous request for the repository.
    denial: Option<Arc<Answer>>,
}

impl<'a> Stored<'a> {
    /// Returns `None` if the cache fails. It is then unknown whether another process has seen a
    /// refusal.
    pub(crate) async fn open(store: &'a AnswerStore, caller: &'a Caller) -> Option<Self> {
        let denial = store.last_denial(caller).await.ok()?;
        Some(Self {
            store,
            caller,
            denial,
        })
    }

    /// Returns the last answer to exactly this question.
    pub(crate) async fn get(&self, question: &impl Question) -> Option<Arc<Answer>> {
        let name = question.name();
        match self.store.recent_own(self.caller, &name) {
            Some(own) => Some(own),
            None => self.public(&name).await,
        }
    }

    /// Returns the answer for the last known commit of the question's branch, even if the upstream
    /// gave it to another question. Files of older commits are not mixed in.
    pub(crate) async fn latest(&self, question: &impl Question) -> Option<Arc<Answer>> {
        let pointer = match question.branch().map(branch_name) {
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
            .and_then(|it| question.pinned(it.version.as_ref()?));
        let (Some(pointer), Some(pinned)) = (pointer, pinned) else {
            return match self.get(question).await {
                Some(answer) => Some(answer),
                None => question.derive(self).await.map(Arc::new),
            };
        };
        if let Some(answer) = self.get(&pinned).await {
            return Some(answer);
        }
        let last = self.get(question).await;
        if last.as_ref().is_some_and(|it| it.at_ms >= pointer.at_ms) {
            return last;
        }
        let derived = pinned.derive(self).await.map(Arc::new);
        derived.or(last.filter(|it| it.version.is_none() || it.version == pointer.version))
    }

    async fn public(&self, name: &str) -> Option<Arc<Answer>> {
        self.store
            .last_public(self.caller, name, self.denial.as_deref())
            .await
    }
}
