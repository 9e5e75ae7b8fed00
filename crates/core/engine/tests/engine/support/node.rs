//! A fake node that stores units in memory and supports fault injection.

use std::{
    collections::{HashMap, HashSet},
    future::pending,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use infinicache_engine::{Loan, NodeLink, mux::CALL_DEADLINE};
use infinicache_wire::{ChunkId, Reply, Request, WriteId, checksum};
use tokio::time;

/// The behavior of a fake node.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Behavior {
    #[default]
    Healthy,
    /// Is unreachable and has lost its data.
    Dead,
    /// Never replies.
    Frozen,
    /// Delays each reply.
    Slow(Duration),
    /// Rejects new units as full.
    Full,
    /// Stores units, but the link breaks after the delay, before they are acknowledged.
    LosesAck(Duration),
    /// Discards units, and the link breaks after the delay.
    LosesUnit(Duration),
}

/// A fake node. Clones share its state.
#[derive(Clone, Default)]
pub struct FakeNode(Arc<Mutex<State>>);

#[derive(Default)]
pub struct State {
    pub behavior: Behavior,
    /// The behavior to switch to after the given number of further units.
    pub switch_after: Option<(usize, Behavior)>,
    units: HashMap<(ChunkId, u32), (Bytes, u64)>,
    complete: HashSet<ChunkId>,
    /// Chunks with these indexes are returned with a flipped bit.
    pub corrupt: HashSet<u8>,
    /// Requests received.
    pub gets: usize,
    pub puts: usize,
    /// Units written to a reader's buffer.
    pub in_place: usize,
}

impl FakeNode {
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    /// Deletes all units, as after the value has been replaced.
    pub fn clear(&self) {
        self.state().units.clear();
    }

    pub fn set(&self, mood: Behavior) {
        self.state().behavior = mood;
    }

    /// Switches behavior after receiving `units` more units.
    pub fn set_after(&self, units: usize, mood: Behavior) {
        self.state().switch_after = Some((units, mood));
    }

    /// Drops all units of a chunk.
    pub fn lose(&self, chunk: ChunkId) {
        self.state().units.retain(|(held, _), _| *held != chunk);
    }

    /// Drops one unit.
    pub fn lose_unit(&self, chunk: ChunkId, unit: u32) {
        self.state()
            .units
            .remove(&(chunk, unit))
            .expect("it holds the unit");
    }

    /// Returns the units of a chunk in order, with `None` for gaps.
    pub fn units(&self, chunk: ChunkId) -> Vec<Option<Bytes>> {
        let state = self.state();
        let numbers = state
            .units
            .keys()
            .filter(|(held, _)| *held == chunk)
            .map(|(_, unit)| unit);
        let count = numbers.max().map_or(0, |last| last + 1);
        (0..count)
            .map(|unit| Some(state.units.get(&(chunk, unit))?.0.clone()))
            .collect()
    }

    /// Returns whether the node holds any unit of `write`.
    pub fn holds(&self, write: WriteId) -> bool {
        self.state()
            .units
            .keys()
            .any(|(chunk, _)| chunk.write == write)
    }

    pub fn is_empty(&self) -> bool {
        self.state().units.is_empty()
    }

    pub fn is_complete(&self, chunk: ChunkId) -> bool {
        self.state().complete.contains(&chunk)
    }

    /// Executes a request immediately, regardless of the configured behavior.
    pub fn serve(&self, request: Request) -> Reply {
        let mut state = self.state();
        match request {
            Request::Ping { .. } => Reply::DONE,
            Request::Put {
                chunk,
                unit,
                checksum,
                bytes,
            } => {
                if state.complete.contains(&chunk) {
                    return Reply::Conflict;
                }
                if infinicache_wire::checksum(chunk, unit, &bytes) != checksum {
                    return Reply::Incomplete;
                }
                state.puts += 1;
                // Copy, as a real node does from the network, so the unit stops holding budget.
                let kept = Bytes::copy_from_slice(&bytes);
                state.units.insert((chunk, unit), (kept, checksum));
                Reply::DONE
            }
            Request::Finish { chunk, units, .. } => {
                let is_whole = (0..units).all(|unit| state.units.contains_key(&(chunk, unit)));
                if !is_whole {
                    return Reply::Incomplete;
                }
                state.complete.insert(chunk);
                Reply::DONE
            }
            Request::Get { chunk, unit, .. } => {
                state.gets += 1;
                let Some((bytes, checksum)) = state.units.get(&(chunk, unit)).cloned() else {
                    return Reply::NotFound;
                };
                let bytes = if state.corrupt.contains(&chunk.index) {
                    flipped(&bytes)
                } else {
                    bytes
                };
                Reply::Done { bytes, checksum }
            }
            Request::Duplicate { chunk, of, units } => {
                let of = ChunkId { write: of, ..chunk };
                for unit in units {
                    let held = state.units.get(&(of, unit)).cloned();
                    let Some((bytes, _)) = held.filter(|_| !state.corrupt.contains(&of.index))
                    else {
                        return Reply::NotFound;
                    };
                    let sealed = checksum(chunk, unit, &bytes);
                    state.units.insert((chunk, unit), (bytes, sealed));
                }
                Reply::DONE
            }
            Request::Delete { chunk, .. } | Request::Free { chunk, .. } => {
                state.units.retain(|(held, _), _| *held != chunk);
                state.complete.remove(&chunk);
                Reply::DONE
            }
            Request::Expire { .. }
            | Request::Inventory { .. }
            | Request::Store { .. }
            | Request::Copy { .. }
            | Request::StoreView(_)
            | Request::ReadState => {
                panic!("request that only a proxy sends: {request:?}")
            }
        }
    }

    async fn answer(&self, request: Request) -> Reply {
        let is_put = matches!(request, Request::Put { .. } | Request::Duplicate { .. });
        let mood = {
            let mut state = self.state();
            if is_put {
                match state.switch_after {
                    Some((0, mood)) => (state.behavior, state.switch_after) = (mood, None),
                    Some((left, mood)) => state.switch_after = Some((left - 1, mood)),
                    None => {}
                }
            }
            if state.behavior == Behavior::Dead {
                state.units.clear();
                state.complete.clear();
            }
            state.behavior
        };
        match mood {
            Behavior::Healthy => {}
            Behavior::Dead => return Reply::Unreachable,
            Behavior::Frozen => pending().await,
            Behavior::Slow(delay) => time::sleep(delay).await,
            Behavior::Full if is_put => return Reply::Full,
            Behavior::Full => {}
            Behavior::LosesAck(delay) if is_put => {
                self.serve(request);
                time::sleep(delay).await;
                return Reply::Unreachable;
            }
            Behavior::LosesUnit(delay) if is_put => {
                time::sleep(delay).await;
                return Reply::Unreachable;
            }
            Behavior::LosesAck(_) | Behavior::LosesUnit(_) => {}
        }
        self.serve(request)
    }
}

impl NodeLink for FakeNode {
    async fn call(&self, request: Request) -> Reply {
        self.call_noting(request, || ()).await
    }

    /// Like a real link, it leaves damaged bytes in the buffer, and goes on writing after the call has been dropped.
    async fn call_into(&self, request: Request, loan: Option<Loan>) -> Reply {
        let (Request::Get { chunk, unit, want }, Some(loan)) = (request.clone(), loan) else {
            return self.call(request).await;
        };
        let mut claim = loan.claim(want as usize).expect("a unit is requested once");
        let node = self.clone();
        let receiving = tokio::spawn(async move {
            claim.write(|buffer| buffer.fill(0xee));
            let reply = node.call(request).await;
            let Reply::Done { bytes, checksum } = reply else {
                claim.write(|buffer| buffer.fill(0xdd));
                return reply;
            };
            let is_written = claim.write(|buffer| buffer.copy_from_slice(&bytes));
            node.state().in_place += usize::from(is_written.is_some());
            claim.verify(|buffer| infinicache_wire::checksum(chunk, unit, buffer) == checksum);
            let bytes = Bytes::new();
            Reply::Done { bytes, checksum }
        });
        receiving.await.unwrap()
    }

    async fn call_noting(&self, request: Request, sent: impl FnOnce() + Send) -> Reply {
        // As on a real link, a reply takes at least one scheduler turn.
        tokio::task::yield_now().await;
        sent();
        let answered = time::timeout(CALL_DEADLINE, self.answer(request)).await;
        answered.unwrap_or(Reply::Late)
    }
}

fn flipped(bytes: &Bytes) -> Bytes {
    let mut bytes = bytes.to_vec();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    bytes.into()
}
