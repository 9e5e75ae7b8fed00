//! Reads the values that the leader refers to: from the nodes, or page by page.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt, future::join_all};
use infinicache_engine::{Error, Pool, ReadRetry, read::Window};
use infinicache_pages::Pages;
use infinicache_remote::{LeaderClient, ReadFailure, ReadOptions, ValueReader};
use infinicache_wire::{front::ValueReference, pages::PagedReference};
use tokio::time;

use crate::{leader::LeadingProxy, options::FrontOptions};

/// How long a paged read searches for the leader before it checks its own deadline again.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(12);

/// The reader of one client's values.
pub(crate) struct Values<'a> {
    pub(crate) leader: &'a LeadingProxy,
    pub(crate) options: &'a FrontOptions,
    /// The client's remote address.
    pub(crate) peer: &'a str,
}

/// A read whose first bytes have arrived.
pub(crate) struct Begun {
    pub(crate) reader: ValueReader,
    /// The length of the range in bytes.
    pub(crate) length: u64,
    pub(crate) first: Vec<Bytes>,
}

impl Values<'_> {
    /// Takes the first of `references` and those after it that fit in a [`Window`], and starts
    /// reading them concurrently.
    pub(crate) async fn begin_window(
        &self,
        proxy: &LeaderClient,
        references: &mut VecDeque<ValueReference>,
    ) -> Vec<Result<Begun, Error>> {
        let mut window = Window::new(proxy.budget().spare());
        let fits = |it: &&ValueReference| window.try_add(it.length, it.located.size);
        let count = references.iter().take_while(fits).count().max(1);
        let taken = references.drain(..count);
        join_all(taken.map(|reference| self.begin(proxy, reference))).await
    }

    /// Starts reading a value that `proxy` has referred to.
    async fn begin(&self, proxy: &LeaderClient, reference: ValueReference) -> Result<Begun, Error> {
        let mut range = reference.offset..reference.offset.saturating_add(reference.length);
        let mut found = proxy.resolve_reference(reference.located)?;
        let paged = reference.paged.as_ref();
        let mut retry = ReadRetry::default();
        loop {
            let (key, options) = match paged {
                Some(paged) => (
                    Some(paged.key.clone().into()),
                    self.read_options(proxy, paged),
                ),
                None => (None, ReadOptions::new(self.options.deadline)),
            };
            let mut reader = ValueReader::new(proxy.clone(), key, found, range, options);
            let length = reader.remaining();
            let failure = match reader.next().await {
                Ok(first) => {
                    return Ok(Begun {
                        reader,
                        length,
                        first,
                    });
                }
                Err(failure) => failure,
            };
            // A read in a transaction has no offsets, because it must not see another version.
            let Some(offsets) = paged.and_then(|it| it.offsets) else {
                return Err(not_final(failure));
            };
            found = failure.restart(&mut retry).map_err(not_final)?;
            range = offsets.range(found.located().size);
        }
    }

    fn read_options(&self, proxy: &LeaderClient, paged: &PagedReference) -> ReadOptions {
        let (leader, peer) = (self.leader.clone(), self.peer.to_owned());
        let find_leader = move || {
            let (leader, peer) = (leader.clone(), peer.clone());
            async move {
                time::timeout(SEARCH_TIMEOUT, leader.current(&peer))
                    .await
                    .ok()?
            }
            .boxed()
        };
        // The clients of all leaders share this budget.
        let create = || Pages::new(proxy.budget().clone());
        ReadOptions {
            timeout: self.options.deadline,
            database: Some(paged.database),
            origins: self.options.origins.clone(),
            pages: Some(self.options.pages.get_or_init(create).clone()),
            find_leader: Some(Arc::new(find_leader)),
            sources: None,
        }
    }
}

/// Makes an error retryable if it says that the value is lost, which only the leader can decide.
pub(crate) fn not_final(failure: ReadFailure) -> Error {
    match failure {
        ReadFailure::Failed(Error::Lost { .. })
        | ReadFailure::Replaced(_)
        | ReadFailure::Removed => Error::Unreachable(
            "the value is no longer at the location reported by the leader".into(),
        ),
        ReadFailure::Failed(error) => error,
    }
}
