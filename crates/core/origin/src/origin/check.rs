//! Finds a wrong name or wrong credentials before a client does.

use infinicache_host::boxed;

use crate::{
    config::options::OriginOptions,
    error::OriginError,
    metrics::OriginMetrics,
    origin::{Backend, Origin},
};

impl Origin {
    /// Lists one entry of a bucket or a hub's repository. An error is the origin's
    /// [failure](Self::failure) until a later check, read or listing succeeds.
    ///
    /// After such a success it sends nothing, until the origin denies a request. Nor does it ask other kinds of origins: a directory is checked
    /// when it is opened, and a web server has no URL that must exist.
    ///
    /// # Errors
    ///
    /// Fails if the origin does not exist, denies the listing or is unavailable.
    #[boxed]
    pub async fn check(&self, options: &OriginOptions) -> Result<(), OriginError> {
        let health = &self.client.health;
        if !health.needs_check() || !matches!(self.backend, Backend::Store(_) | Backend::Hub(_)) {
            return Ok(());
        }
        // A client of its own, so that its failures do not shorten the retries of the first reads.
        let probe = Self::new(self.config(), options, OriginMetrics::default());
        let checked = match probe {
            Ok(probe) => probe.list_first().await,
            Err(error) => Err(error),
        };
        health.record_check(checked.as_ref().err());
        checked
    }
}
