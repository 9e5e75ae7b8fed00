//! Stores the parts of multipart uploads, and makes values of bytes that the cache already has.

use bytes::Bytes;
use infinicache_engine::{Error, WriteOptions};
use infinicache_host::boxed;
use infinicache_wire::{
    Attributes,
    compose::{ComposeReply, Composition},
    control::{Capability, ControlCommand},
};

use super::LeaderClient;

impl LeaderClient {
    /// Returns a client whose writes are parts of a multipart upload of `object`, so that
    /// [`compose`](Self::compose) need not copy them.
    #[must_use]
    pub fn for_parts_of(&self, object: &[u8]) -> Self {
        let mut client = self.clone();
        client.scope.part_of = Some(object.into());
        client
    }

    /// Makes the bytes of `composition` the value of `key`. A leader that is too old for that
    /// results in [`ComposeReply::MustCopy`].
    ///
    /// # Errors
    ///
    /// Fails if the request does. The value may or may not have been stored.
    #[boxed]
    pub async fn compose(
        &self,
        key: &Bytes,
        composition: Composition,
        options: &WriteOptions,
        attributes: Attributes,
    ) -> Result<ComposeReply, Error> {
        self.recent().remove(key);
        let compose = ControlCommand::Compose {
            key: key.clone(),
            composition: Box::new(composition),
            options: *options,
            attributes: attributes.non_empty(),
        };
        let reply = self
            .if_capable(Capability::Compose, self.control().query(&compose))
            .await?;
        let reply = reply.unwrap_or(ComposeReply::MustCopy);
        if let ComposeReply::Stored { version } = reply {
            self.observe(version);
        }
        Ok(reply)
    }
}
