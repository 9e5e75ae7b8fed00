//! Replaces a member that has failed during a write.

use std::{sync::Arc, time::Duration};

use infinicache_engine::{Error, retry_pauses};
use infinicache_host::{boxed, clock, fail_point, stall_point};
use infinicache_pool::Member;
use infinicache_wire::{WriteId, control::Placed};
use tokio::time;

use super::Writes;
use crate::capacity::{InsufficientCapacity, Share, open_writes::OpenWrite};

/// How long a write waits for a node to wake. If the only spare nodes are on a dead host, the write must fail, and
/// its repetition gets a narrower code.
const SUBSTITUTE_TIMEOUT: Duration = Duration::from_secs(20);

impl Writes {
    /// Finds another member for a chunk whose member failed.
    #[boxed]
    pub(crate) async fn substitute(&self, write: WriteId, index: u8) -> Result<Placed, Error> {
        let write = self.open.get(write).ok_or(Error::NoWrite)?;
        let mut pauses = retry_pauses();
        // Other chunks of the write are placed concurrently, possibly on the same node.
        for _ in 0..write.code.width() + pauses.len() {
            let substitute = self.place_substitute(&write, index).await?;
            stall_point("substitute").await;
            if write.is_on(index, substitute.id) {
                // It may have failed because it is exiting, which the pool learns a moment later.
                match pauses.next() {
                    Some(pause) => time::sleep(pause).await,
                    None => break,
                }
                continue;
            }
            self.wait_for_demotion_from(&substitute, &write).await;
            let attempt = || self.try_substitute(&write, index, &substitute);
            if let Some(placed) = self.reservations.until_capacity(attempt).await? {
                return Ok(placed);
            }
        }
        Err(Error::Unreachable(
            "no replacement node is available".into(),
        ))
    }

    /// Chooses a member on a node that currently has no other chunk of `write`.
    async fn place_substitute(&self, write: &OpenWrite, index: u8) -> Result<Arc<Member>, Error> {
        let (others, failed) = {
            let state = write.state();
            let own = state.members.get(usize::from(index));
            let replaced = state.replaced.iter().map(|(_, member)| member);
            let failed: Vec<usize> = own.into_iter().chain(replaced).map(|it| it.node).collect();
            (state.nodes_except(index), failed)
        };
        let parity = write.code.parity();
        let deadline = clock::now() + SUBSTITUTE_TIMEOUT;
        let others = &others;
        let place = |avoided| async move {
            let placing = self
                .placement
                .place(write.class, 1, parity, others, avoided);
            let placed =
                clock::within(deadline.saturating_duration_since(clock::now()), placing).await;
            placed.unwrap_or(Err(Error::TimedOut(
                "waiting for a replacement node".into(),
            )))
        };
        let placed = match place(&failed).await {
            Ok(placed) => placed,
            // The failed node may have a new instance, which is as good as any other.
            Err(_) => place(&[]).await?,
        };
        placed.into_iter().next().ok_or(Error::NoWrite)
    }

    /// Moves chunk `index` and its reservation to `substitute`. Returns `None` if another chunk of
    /// the write has been placed on that node meanwhile.
    pub(super) fn try_substitute(
        &self,
        write: &OpenWrite,
        index: u8,
        substitute: &Arc<Member>,
    ) -> Result<Result<Option<Placed>, InsufficientCapacity>, Error> {
        let mut state = write.state();
        // An abort closes the write before releasing its space, so it will see this reservation.
        self.open.get(write.id).ok_or(Error::NoWrite)?;
        let Some(member) = state.members.get(usize::from(index)).cloned() else {
            return Err(Error::Refused(
                format!("the write has no chunk {index}").into(),
            ));
        };
        if member.id == substitute.id {
            return Err(Error::Unreachable(
                "no replacement node is available".into(),
            ));
        }
        let shares_node = state.nodes_except(index).contains(&substitute.node);
        if shares_node && !fail_point("one_chunk_a_node") {
            return Ok(Ok(None));
        }
        let taken = state.reserved;
        let share = Share {
            member: substitute.clone(),
            bytes: taken,
            total: taken.max(write.share(write.size.unwrap_or(0))),
        };
        if let Err(insufficient) = self.reserve_capacity(&[share], write, &mut state) {
            return Ok(Err(insufficient));
        }
        member.memory.release(taken);
        state.substitute(index, substitute.clone());
        Ok(Ok(Some(Placed {
            member: substitute.id,
            route: None,
        })))
    }
}
