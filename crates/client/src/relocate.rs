//! Locates a value again after a read of it has failed.

use std::time::Duration;

use bytes::Bytes;
use infinicache_engine::{Error as EngineError, ReadError, ReadRetry};
use infinicache_host::clock;
use infinicache_remote::{Found, LeaderClient, LocatedValue};

use crate::error::{Error, ErrorKind};

/// The retry state of one read. A value that keeps being replaced is retried until the deadline.
pub(crate) struct Relocator<'a> {
    proxy: &'a LeaderClient,
    key: &'a [u8],
    retry: ReadRetry,
}

impl<'a> Relocator<'a> {
    pub(crate) fn new(proxy: &'a LeaderClient, key: &'a [u8], deadline: Duration) -> Self {
        let retry = ReadRetry::until(clock::now() + deadline);
        Self { proxy, key, retry }
    }

    /// Returns the key's current value, after reading `tried` has failed with `error`.
    ///
    /// # Errors
    ///
    /// Fails if the read should not be retried, or the key no longer exists.
    pub(crate) async fn after(
        &mut self,
        tried: &LocatedValue,
        error: EngineError,
    ) -> Result<LocatedValue, Error> {
        if !matches!(error, EngineError::Lost { .. }) {
            // A paged reader has done its own retries.
            if tried.located().record.is_some() {
                return Err(Error::from_engine(error));
            }
            self.wait(error.into()).await?;
            return self.locate().await;
        }
        let found = self.locate().await?;
        let (before, now) = (tried.located(), found.located());
        // An unchanged location means that chunks are missing, and the proxy may not have noticed
        // yet. A different one means that the value was replaced or moved.
        if (before.write, &before.members) == (now.write, &now.members) {
            self.wait(ReadError::Transient(error)).await?;
        } else if self.wait(ReadError::Replaced(error)).await.is_err() {
            let text = "the value was repeatedly replaced before it could be read";
            return Err(Error::new(ErrorKind::Contended, text));
        }
        Ok(found)
    }

    async fn wait(&mut self, failed: ReadError) -> Result<(), Error> {
        self.retry.wait(failed).await.map_err(Error::from_engine)
    }

    async fn locate(&self) -> Result<LocatedValue, Error> {
        let keys = [Bytes::copy_from_slice(self.key)];
        let found = Box::pin(self.proxy.look_up(&keys, &(0..0), true))
            .await
            .pop();
        match found.expect("each key has a result") {
            Ok(Some(Found::Located(found))) => Ok(found),
            Ok(Some(Found::Value(_))) => unreachable!("the lookup asked for a location"),
            Ok(None) => Err(Error::NOT_FOUND),
            Err(error) => Err(Error::from_engine(error)),
        }
    }
}
