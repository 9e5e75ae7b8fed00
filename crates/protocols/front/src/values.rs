//! Reads the values that the leader refers to: from the nodes, or page by page.

use std::{
    collections::VecDeque,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, future::join_all};
use infinicache_engine::{Error, Pool, read::Window};
use infinicache_pages::{Origins, Pages};
use infinicache_remote::{LeaderClient, LocatedValue, PagedValue, ValueReader};
use infinicache_wire::{
    front::ValueReference,
    pages::{PagedReference, Wanted},
};
use tokio::time;

use crate::leader::LeadingProxy;

/// How long a paged read searches for the leader before it checks its own deadline again.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(12);

/// How often a read starts again if its object changes before the first byte is sent.
const MAX_RESTARTS: usize = 4;

/// The state that all readers of a front share.
#[derive(Clone, Debug)]
pub(crate) struct Values {
    pub(crate) leader: LeadingProxy,
    pub(crate) origins: Option<Arc<dyn Origins>>,
    /// Created on first use, with the budget that the clients of all leaders share.
    pub(crate) pages: Arc<OnceLock<Pages>>,
    /// Timeout for reading the next part of a value from the nodes.
    pub(crate) deadline: Duration,
}

/// A read whose first bytes have arrived.
pub(crate) struct Begun {
    pub(crate) reader: ValueReader,
    /// The length of the range in bytes.
    pub(crate) length: u64,
    pub(crate) first: Vec<Bytes>,
}

impl Values {
    /// Takes the first of `references` and those after it that fit in a [`Window`], and starts
    /// reading them concurrently.
    pub(crate) async fn begin_window(
        &self,
        proxy: &LeaderClient,
        peer: &str,
        references: &mut VecDeque<ValueReference>,
    ) -> Vec<Result<Begun, Error>> {
        let mut window = Window::new(proxy.budget().spare());
        let fits = |it: &&ValueReference| window.try_add(it.length, it.located.size);
        let count = references.iter().take_while(fits).count().max(1);
        let taken = references.drain(..count);
        join_all(taken.map(|reference| self.begin(proxy, peer, reference))).await
    }

    /// Starts reading a value that `proxy` has referred to, for the client at `peer`.
    async fn begin(
        &self,
        proxy: &LeaderClient,
        peer: &str,
        reference: ValueReference,
    ) -> Result<Begun, Error> {
        let mut range = reference.offset..reference.offset.saturating_add(reference.length);
        let (mut found, mut restarts) = (proxy.resolve_reference(reference.located)?, 0);
        let paged = reference.paged.as_ref();
        loop {
            let mut reader = match paged.filter(|_| found.located().record.is_some()) {
                Some(paged) => {
                    let pages = self
                        .pages
                        .get_or_init(|| Pages::new(proxy.budget().clone()));
                    ValueReader::of_pages(self.paged(proxy, peer, paged, found), pages, range)
                }
                None => ValueReader::of_object(proxy, &found, range),
            };
            let length = reader.remaining();
            let error = match self.read(&mut reader).await {
                Ok(first) => {
                    return Ok(Begun {
                        reader,
                        length,
                        first,
                    });
                }
                Err(error) => error,
            };
            let may_restart = matches!(error, Error::Lost { .. }) && restarts < MAX_RESTARTS;
            let Some((paged, offsets)) = paged
                .and_then(|it| Some((it, it.offsets?)))
                .filter(|_| may_restart)
            else {
                return Err(not_final(error));
            };
            let wanted = Wanted {
                offsets,
                database: Some(paged.database),
            };
            let current = proxy.locate_range(paged.key.clone().into(), wanted).await?;
            found = current.ok_or_else(|| not_final(error))?;
            range = offsets.range(found.located().size);
            restarts += 1;
        }
    }

    /// Returns the next parts of a value, or an empty vector at its end.
    pub(crate) async fn read(&self, reader: &mut ValueReader) -> Result<Vec<Bytes>, Error> {
        // A slow origin is not an error. The origin's and the store's clients detect silence.
        let parts = if reader.is_paged() {
            reader.next().await
        } else {
            let late = |_| Error::TimedOut("no data received for the value".into());
            time::timeout(self.deadline, reader.next())
                .await
                .map_err(late)?
        };
        Ok(parts?.unwrap_or_default())
    }

    fn paged(
        &self,
        proxy: &LeaderClient,
        peer: &str,
        paged: &PagedReference,
        found: LocatedValue,
    ) -> PagedValue {
        let (leader, peer) = (self.leader.clone(), peer.to_owned());
        let find_leader = move || {
            let (leader, peer) = (leader.clone(), peer.clone());
            async move {
                time::timeout(SEARCH_TIMEOUT, leader.current(&peer))
                    .await
                    .ok()?
            }
            .boxed()
        };
        let origin = self.origins.as_ref().zip(found.located().record.as_ref());
        PagedValue {
            leader: proxy.clone(),
            key: paged.key.clone().into(),
            database: Some(paged.database),
            origin: origin
                .and_then(|(origins, record)| origins.open(paged.database, &paged.key, record)),
            found,
            find_leader: Some(Arc::new(find_leader)),
            patience: self.deadline,
        }
    }
}

/// Makes an error retryable if it says that the value is lost, which only the leader can decide.
fn not_final(error: Error) -> Error {
    match error {
        Error::Lost { .. } => Error::Unreachable(
            "the value is no longer at the location reported by the leader".into(),
        ),
        error => error,
    }
}
