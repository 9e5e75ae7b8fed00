//! Commits an upload, making it the value of its key.
//!
//! Every unit must reach its member before the commit, which usually means waiting for all
//! acknowledgements. If the commit's requests follow the units on the same links, it is enough that
//! the units are queued, which saves a round trip. If a unit is late or was first rejected by a
//! full node, the attempt is incomplete and is retried once the unit is stored.

use std::{convert::Infallible, future::poll_fn, pin::pin, sync::Arc, task::Poll};

use futures_util::stream::StreamExt;
use infinicache_host::clock;
use infinicache_wire::WriteOptions;
use tokio::time;
use tracing::debug;

use super::{Chunk, STRAGGLER_TIMEOUT, Upload};
use crate::{
    error::Error,
    pool::{CommitOutcome, Pool},
};

/// The maximum number of commit attempts. Incomplete chunks are rebuilt between attempts.
const COMMIT_ATTEMPTS: usize = 4;

impl<P: Pool> Upload<P> {
    /// Makes the upload the value of its key, if its condition is met.
    ///
    /// # Errors
    ///
    /// The old value remains, except after [`Error::TimedOut`] or [`Error::Unreachable`], when the
    /// outcome is unknown.
    pub async fn commit(
        mut self,
        options: &WriteOptions,
    ) -> Result<CommitOutcome<P::Value, Infallible>, Error> {
        let attempts = async {
            for _ in 0..COMMIT_ATTEMPTS {
                let began = clock::now();
                let unacked: Vec<bool> = self.chunks.iter().map(Chunk::awaits_ack).collect();
                let incomplete = match self.request_commit(options).await?.decided() {
                    Ok(outcome) => {
                        self.settled = true;
                        return Ok(outcome);
                    }
                    Err(incomplete) => incomplete,
                };
                // A chunk may be incomplete only because its units arrived too late for this
                // attempt. Keep its member, unless we waited for it and it is still unresponsive.
                let waited = clock::now() - began >= STRAGGLER_TIMEOUT;
                for index in incomplete.into_iter().map(usize::from) {
                    let Some(&was_unacked) = unacked.get(index) else {
                        continue;
                    };
                    let is_unacked = self.chunks[index].awaits_ack();
                    if !was_unacked || waited && is_unacked {
                        self.replace_member(index)?;
                    }
                }
                self.complete_chunks().await?;
            }
            Err(Error::Unreachable(
                "nodes kept failing to complete the write".into(),
            ))
        };
        match attempts.await {
            Err(error) if self.may_be_recovered => {
                debug!(write = %self.write, %error, "write not completed");
                Err(Error::Unreachable(
                    "not all members completed the write: the outcome is unknown".into(),
                ))
            }
            outcome => outcome,
        }
    }

    /// Asks the pool to commit. Unit replies that arrive meanwhile are handled only afterwards,
    /// because the members of a committed write must not change.
    async fn request_commit(
        &mut self,
        options: &WriteOptions,
    ) -> Result<CommitOutcome<P::Value>, Error> {
        let pool = self.pool.clone();
        let mut deciding = pin!(pool.commit(self.write, self.size(), options));
        let mut deferred = Vec::new();
        let committed = loop {
            tokio::select! {
                biased;
                Some(step) = self.steps.next() => deferred.push(step),
                committed = &mut deciding => break committed?,
            }
        };
        if let CommitOutcome::Incomplete(incomplete) = &committed {
            self.may_be_recovered |= incomplete.len() <= self.geometry.code().parity();
            let is_open = |index: usize| incomplete.iter().any(|it| usize::from(*it) == index);
            // A member that completed its chunk has all its units, even if the acknowledgements
            // are lost. Replacing it would leave a complete chunk that nothing tracks.
            self.stop_waiting(|index| !is_open(index));
            let chunks = self.chunks.iter_mut().enumerate();
            let done = chunks.filter(|(index, _)| !is_open(*index));
            done.for_each(|(_, chunk)| chunk.unacknowledged.clear());
            let open = deferred.into_iter().filter(|step| is_open(step.index()));
            open.into_iter()
                .try_for_each(|step| self.handle_step(step))?;
        }
        Ok(committed)
    }

    /// Waits until every unit is either acknowledged or queued ahead of the commit's requests.
    pub(super) async fn prepare_commit(&mut self) -> Result<(), Error> {
        let (latencies, now) = (self.pool.latencies(), clock::now());
        let is_slow = |chunk: &Chunk| latencies.is_slow(chunk.member, now);
        if self.pool.commits_in_order(self.write)
            && !self.chunks.iter().any(is_slow)
            && let Ok(sent) = time::timeout(STRAGGLER_TIMEOUT, self.send_all()).await
        {
            sent?;
            let is_degraded = |chunk: &Chunk| chunk.down || chunk.needs_rebuild();
            if !self.chunks.iter().any(is_degraded) {
                return Ok(());
            }
        }
        self.complete_chunks().await
    }

    /// Waits until every unit has been queued on its link.
    async fn send_all(&mut self) -> Result<(), Error> {
        poll_fn(|context| {
            while let Poll::Ready(Some(step)) = self.steps.poll_next_unpin(context) {
                self.handle_step(step)?;
            }
            match Arc::strong_count(&self.unsent) {
                1 => Poll::Ready(Ok(())),
                _ => Poll::Pending,
            }
        })
        .await
    }
}
