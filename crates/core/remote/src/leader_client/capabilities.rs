//! Sends the requests that an older leader may not know.

use infinicache_engine::Error;
use infinicache_wire::control::{Capabilities, Capability};

use super::LeaderClient;
use crate::error_reply::leader_too_old;

impl LeaderClient {
    /// Returns whether the leader has listed `capability`, and refreshes that list in the background.
    pub(crate) fn has(&self, capability: Capability) -> bool {
        self.cached_status();
        self.has_listed(capability)
    }

    /// Returns whether the leader has listed `capability` in its last status.
    pub(crate) fn has_listed(&self, capability: Capability) -> bool {
        self.shared.capabilities.lock().has(capability)
    }

    /// Forgets the capabilities, because an older leader has taken over.
    pub(crate) fn forget_capabilities(&self) {
        *self.shared.capabilities.lock() = Capabilities::default();
    }

    /// Returns whether the leader has said that it lacks `capability`.
    pub(crate) fn lacks(&self, capability: Capability) -> bool {
        self.shared.capabilities.lock().lacks(capability)
    }

    /// Awaits `request`, or returns `None` if the leader lacks the `capability` that it needs.
    ///
    /// A refusal counts even if the leader has listed the capability, because an older one may have taken over since.
    pub(crate) async fn if_capable<T>(
        &self,
        capability: Capability,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<Option<T>, Error> {
        if self.lacks(capability) {
            return Ok(None);
        }
        match request.await {
            Err(error) if error.is_unsupported() => Ok(None),
            reply => reply.map(Some),
        }
    }

    /// Like [`Self::if_capable`], for a request without a fallback. `action` completes "too old to".
    pub(crate) async fn require<T>(
        &self,
        capability: Capability,
        action: &str,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        self.if_capable(capability, request)
            .await?
            .ok_or_else(|| leader_too_old(action))
    }
}
