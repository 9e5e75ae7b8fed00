//! Converts the errors of a hub into those of an origin.

use infinicache_hub::{ErrorCode, HubError, Refusal};

use crate::error::OriginError;

/// Fails if a response refuses the whole repository or revision, which must not look like a miss.
pub(super) fn check_access(refusal: &Refusal) -> Result<(), OriginError> {
    let advice = match (refusal.status.as_u16(), refusal.code) {
        (401 | 403, Some(ErrorCode::GatedRepo)) => {
            "the hub's repository is gated: set origin-token-file to a token that may read it"
        }
        (404, Some(ErrorCode::RevisionNotFound)) => "the hub's repository has no such revision",
        (401, _) | (404, Some(ErrorCode::RepoNotFound)) => {
            "the hub has no such repository, or requires a valid token in origin-token-file"
        }
        _ => return Ok(()),
    };
    Err(OriginError::config(advice))
}

pub(super) fn convert(error: HubError) -> OriginError {
    match error {
        // A missing directory has its own code.
        HubError::Refused(refusal) if refusal.status != 404 => {
            OriginError::from_status(refusal.status)
        }
        HubError::TooLong => OriginError::InvalidResponse(error.to_string()),
        HubError::Refused(_) => convert(HubError::Missing("a valid listing")),
        HubError::Missing(_) => {
            OriginError::InvalidResponse(format!("{error}: check origin-endpoint"))
        }
    }
}
