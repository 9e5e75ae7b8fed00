//! Decides whose credentials get the response to a client's request, and whose download its file.
//!
//! The mirror's own credentials obtain a *permission* only in repositories that it publishes.
//! Anywhere else they only download content that the upstream has allowed to an anonymous request.

use std::sync::Arc;

use crate::{
    credentials::{Caller, Usage},
    credentials_file::CredentialsFile,
    error::MirrorError,
    request::MetadataRequest,
    response::MetadataResponse,
    responses::Responses,
    spec::MirrorSpec,
};

/// A response for a client, which may be a refusal.
pub(crate) struct Grant {
    pub(crate) metadata: Arc<MetadataResponse>,
    /// On whose behalf the file that it describes is downloaded.
    pub(crate) downloader: Caller,
}

/// The permissions at one upstream.
pub(crate) struct Access {
    pub(crate) spec: Arc<MirrorSpec>,
    pub(crate) responses: Arc<Responses>,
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

    /// Returns the response that `client` may have.
    ///
    /// # Errors
    ///
    /// Fails if the repository is not allowed, or as [`Responses::get`] does.
    pub(crate) async fn get(
        &self,
        request: &impl MetadataRequest,
        client: &Caller,
    ) -> Result<Grant, MirrorError> {
        self.grant(request, client, false).await
    }

    /// Like [`Self::get`], but uses no earlier response.
    pub(crate) async fn renew(
        &self,
        request: &impl MetadataRequest,
        client: &Caller,
    ) -> Result<Grant, MirrorError> {
        Box::pin(self.grant(request, client, true)).await
    }

    async fn response(
        &self,
        request: &impl MetadataRequest,
        caller: &Caller,
        is_renewal: bool,
    ) -> Result<Arc<MetadataResponse>, MirrorError> {
        if is_renewal {
            return self.responses.renew(request, caller).await;
        }
        self.responses.get(request, caller).await
    }

    async fn grant(
        &self,
        request: &impl MetadataRequest,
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
            // As for any credentials, the response stays in this process unless it is public.
            let result = self.response(request, &mirror, is_renewal).await;
            let is_final = match &result {
                Ok(metadata) => metadata.is_granted() && !metadata.replaces_429(),
                Err(error) => !error.is_throttled(),
            };
            if is_final || client.credentials.is_none() {
                return Ok(Grant {
                    metadata: result?,
                    downloader: mirror,
                });
            }
        }
        let metadata = self.response(request, client, is_renewal).await?;
        let has_login = client.usage() == Some(Usage::Always);
        let mirror = mirror.filter(|_| metadata.is_public && !has_login);
        let downloader = mirror.unwrap_or_else(|| client.clone());
        Ok(Grant {
            metadata,
            downloader,
        })
    }
}
