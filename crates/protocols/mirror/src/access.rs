//! Decides whose credentials get the answer to a client's request, and whose download its file.
//!
//! The mirror's own credentials obtain a *permission* only in repositories that it publishes.
//! Anywhere else they only download content that the upstream has allowed to an anonymous request.

use std::sync::Arc;

use crate::{
    answer::Answer,
    answers::Answers,
    credentials::{Caller, Usage},
    credentials_file::CredentialsFile,
    error::MirrorError,
    question::Question,
    spec::MirrorSpec,
};

/// An answer for a client, which may be a refusal.
pub(crate) struct Grant {
    pub(crate) answer: Arc<Answer>,
    /// On whose behalf the file that it describes is downloaded.
    pub(crate) downloader: Caller,
}

/// The permissions at one upstream.
pub(crate) struct Access {
    pub(crate) spec: Arc<MirrorSpec>,
    pub(crate) answers: Arc<Answers>,
    pub(crate) own: Option<Arc<CredentialsFile>>,
}

impl Access {
    /// Returns the mirror itself as a reader of the client's repository, if it has credentials.
    pub(crate) fn mirror_for(&self, client: &Caller) -> Option<Caller> {
        Some(Caller {
            repository: client.repository.clone(),
            credentials: Some(self.own.as_ref()?.current()),
        })
    }

    /// Returns the answer that `client` may have.
    ///
    /// # Errors
    ///
    /// Fails if the repository is not allowed, or as [`Answers::get`] does.
    pub(crate) async fn get(
        &self,
        question: &impl Question,
        client: &Caller,
    ) -> Result<Grant, MirrorError> {
        self.grant(question, client, false).await
    }

    /// Like [`Self::get`], but uses no earlier answer.
    pub(crate) async fn renew(
        &self,
        question: &impl Question,
        client: &Caller,
    ) -> Result<Grant, MirrorError> {
        Box::pin(self.grant(question, client, true)).await
    }

    async fn answer(
        &self,
        question: &impl Question,
        caller: &Caller,
        is_renewal: bool,
    ) -> Result<Arc<Answer>, MirrorError> {
        if is_renewal {
            return self.answers.renew(question, caller).await;
        }
        self.answers.get(question, caller).await
    }

    async fn grant(
        &self,
        question: &impl Question,
        client: &Caller,
        is_renewal: bool,
    ) -> Result<Grant, MirrorError> {
        if !self.spec.is_allowed(&client.repository) {
            return Err(MirrorError::NotAllowed);
        }
        let mirror = self.mirror_for(client);
        if let Some(mirror) = mirror
            .clone()
            .filter(|it| self.spec.is_published(&it.repository))
        {
            // As for any credentials, the answer stays in this process unless it is public.
            let result = self.answer(question, &mirror, is_renewal).await;
            let is_final = match &result {
                Ok(answer) => answer.is_granted() && !answer.replaces_429(),
                Err(error) => !error.is_throttled(),
            };
            if is_final || client.credentials.is_none() {
                return Ok(Grant {
                    answer: result?,
                    downloader: mirror,
                });
            }
        }
        let answer = self.answer(question, client, is_renewal).await?;
        let has_login = client.usage() == Some(Usage::Always);
        let mirror = mirror.filter(|_| answer.is_public && !has_login);
        let downloader = mirror.unwrap_or_else(|| client.clone());
        Ok(Grant { answer, downloader })
    }
}
