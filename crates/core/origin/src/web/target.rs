//! Decides whether a redirect is followed, and whether its target gets the credentials.

use url::Url;

use crate::{config::hosts::HostPattern, error::OriginError};

#[derive(Clone, PartialEq)]
pub(crate) struct Target {
    pub(crate) url: Url,
    /// Whether no redirect so far has left the origin's own server.
    pub(crate) gets_credentials: bool,
}

impl Target {
    pub(crate) fn own(url: Url) -> Self {
        Self {
            url,
            gets_credentials: true,
        }
    }

    /// Returns the target of a redirect, if it is on the server of `own` or on one of `hosts`.
    pub(crate) fn follow(
        &self,
        location: &[u8],
        own: &Url,
        hosts: &[HostPattern],
    ) -> Result<Self, OriginError> {
        let refused =
            |to: &str| OriginError::InvalidResponse(format!("the origin redirects to {to}"));
        let url = str::from_utf8(location).ok();
        let mut url = url
            .and_then(|it| self.url.join(it).ok())
            .filter(|it| matches!(it.scheme(), "http" | "https"))
            .filter(|it| it.username().is_empty() && it.password().is_none())
            .ok_or_else(|| refused("an invalid URL"))?;
        url.set_fragment(None);
        if self.url.scheme() == "https" && url.scheme() == "http" {
            return Err(refused("http:// from https://"));
        }
        // With default ports, this also covers the step from http:// to https://.
        let is_own = url.origin() == own.origin()
            || url.host() == own.host() && url.port().is_none() && own.port().is_none();
        if !is_own && !hosts.iter().any(|it| it.matches(&url)) {
            return Err(OriginError::config(format!(
                "the origin redirects to another host: to allow it, set --origin-redirect-host {}",
                url.authority()
            )));
        }
        Ok(Self {
            url,
            gets_credentials: self.gets_credentials && is_own,
        })
    }
}
