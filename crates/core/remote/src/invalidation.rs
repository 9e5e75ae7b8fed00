//! Tells the leader that an origin's object has changed, or may have.

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_wire::{
    control::{Capability, ControlCommand},
    pages::{Adoption, FetchRequest},
};

use crate::{control::Repeat, leader_client::LeaderClient, page_write::fetch_command};

impl LeaderClient {
    /// Drops the cached version of a key that has an origin, or its remembered miss. Once this has
    /// succeeded, no lookup returns what the origin had before the call, even after a failover.
    ///
    /// It is a `DEL` that is repeated on the next leader, so a key without an origin loses its value.
    ///
    /// # Errors
    ///
    /// Fails if the request does. The old version may then be served until it expires.
    pub async fn invalidate(&self, key: &Bytes) -> Result<(), Error> {
        let request = vec!["DEL".into(), key.clone()];
        self.control().request(Repeat::Harmless, request).await?;
        Ok(())
    }

    /// Makes parts in the pool the cached bytes of `key`, which has been written to its origin.
    ///
    /// # Errors
    ///
    /// Fails if the request does, without the pool secret, or if the leader is too old.
    pub async fn adopt(&self, key: &Bytes, adoption: Adoption) -> Result<(), Error> {
        let command = fetch_command(key, FetchRequest::Adopt(adoption));
        self.control().execute(&command).await
    }

    /// Makes the next lookup of `key` revalidate the cached version, whose pages stay.
    ///
    /// # Errors
    ///
    /// Fails if the request does.
    pub async fn expire_head(&self, key: &Bytes) -> Result<(), Error> {
        let request = vec!["PEXPIRE".into(), key.clone(), "1".into()];
        self.control().request(Repeat::Harmless, request).await?;
        Ok(())
    }

    /// Makes the leader ask the origin whether the cached version of `key` is current. If it is
    /// not, the next lookup gets the origin's version. Also forgets a remembered miss.
    ///
    /// An older leader is not asked, and serves its version until that expires.
    ///
    /// # Errors
    ///
    /// [`Error::Unreachable`] if the origin is unavailable, [`Error::Refused`] if it denies access.
    /// The cached version stays.
    pub async fn revalidate(&self, key: &Bytes) -> Result<(), Error> {
        self.forget_lease(key);
        let command = ControlCommand::Revalidate { key: key.clone() };
        self.if_capable(Capability::Revalidate, self.control().execute(&command))
            .await
            .map(drop)
    }
}
