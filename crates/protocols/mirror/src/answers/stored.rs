//! Finds the older answer that a client gets while the upstream cannot be asked.

use std::sync::Arc;

use super::{Answers, Question, branch_name, is_still_public};
use crate::{answer::Answer, credentials::Caller, storage::Need};

/// The answers that one caller may still have: its own recent ones, and the public ones.
pub(crate) struct Stored<'a> {
    answers: &'a Answers,
    caller: &'a Caller,
    /// The last refusal of an anonymous request for the repository.
    denial: Option<Arc<Answer>>,
}

impl<'a> Stored<'a> {
    /// Returns `None` if the cache fails. It is then unknown whether another process has seen a
    /// refusal.
    pub(super) async fn open(answers: &'a Answers, caller: &'a Caller) -> Option<Self> {
        let key = answers.denial_key(caller);
        let denial = answers.storage.get(&key, Need::Required).await.ok()?;
        Some(Self {
            answers,
            caller,
            denial,
        })
    }

    /// Returns the last answer to exactly this question.
    pub(crate) async fn get(&self, question: &impl Question) -> Option<Arc<Answer>> {
        let name = question.name();
        match self.own(&name) {
            Some(own) => Some(own),
            None => self.public(&name).await,
        }
    }

    /// Returns the answer for the last known commit of the question's branch, even if the upstream
    /// gave it to another question. Files of older commits are not mixed in.
    pub(crate) async fn latest(&self, question: &impl Question) -> Option<Arc<Answer>> {
        let pointer = match question.branch().map(branch_name) {
            Some(name) => {
                let known = [self.public(&name).await, self.own(&name)];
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

    fn own(&self, name: &str) -> Option<Arc<Answer>> {
        let (answers, caller) = (self.answers, self.caller);
        let answer = answers.own_answer(caller, &answers.key(caller, name))?;
        answer
            .is_within(answers.upstream.spec.auth_ttl)
            .then_some(answer)
    }

    async fn public(&self, name: &str) -> Option<Arc<Answer>> {
        let key = self.answers.key(self.caller, name);
        let answer = self.answers.storage.get(&key, Need::Required).await.ok()?;
        answer.filter(|it| is_still_public(it, self.denial.as_deref()))
    }
}
