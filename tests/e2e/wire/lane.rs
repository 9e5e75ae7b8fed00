//! Forwards one direction of one connection, applying its fault.

use std::{
    future,
    sync::{OnceLock, atomic::Ordering::Relaxed},
    time::Duration,
};

use infinicache_wire::frame::{HEADER_LEN, Header};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::tcp::{ReadHalf, WriteHalf},
    sync::{mpsc, watch},
    time::{self, Instant},
};

use super::{Fault, FaultHandle, FaultTable, framing::Framing};
use crate::random::Random;

/// The maximum number of bytes per read.
const PIECE: usize = 16 << 10;

/// The maximum number of pieces in flight.
const MAX_IN_FLIGHT: usize = 64;

/// The way a connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Closed,
    Reset,
}

pub(super) struct Lane<'a> {
    /// The node's name, once its hello has passed.
    name: &'a OnceLock<String>,
    handle: FaultHandle,
    random: Random,
}

impl<'a> Lane<'a> {
    pub(super) fn new(name: &'a OnceLock<String>, handle: FaultHandle, random: Random) -> Self {
        Self {
            name,
            handle,
            random,
        }
    }

    /// Forwards from `from` to `to` until the connection ends.
    pub(super) async fn carry(self, from: ReadHalf<'_>, to: WriteHalf<'_>) -> End {
        let (give, take) = mpsc::channel(MAX_IN_FLIGHT);
        let writer = Writer {
            name: self.name,
            faults: self.handle.faults.clone(),
        };
        let reading = self.read(from, give);
        let writing = writer.write(to, take);
        tokio::pin!(reading, writing);
        tokio::select! {
            end = &mut reading => match end {
                // Deliver the pieces that were already read.
                End::Closed => writing.await,
                End::Reset => End::Reset,
            },
            end = &mut writing => end,
        }
    }

    async fn read(mut self, mut from: ReadHalf<'_>, give: mpsc::Sender<(Instant, Vec<u8>)>) -> End {
        let mut framing = Framing::default();
        let mut head = Vec::new();
        let mut carried = 0;
        let mut swallowed = false;
        // The offset at which a `Reset` or `CutOff` fault ends the connection.
        let mut cut_at = None;
        loop {
            let fault = fault(self.name, &self.handle.faults);
            if swallowed && fault != Fault::HalfOpen {
                return End::Reset;
            }
            if fault == Fault::Paused {
                self.count_injections(1);
                changed(&mut self.handle.faults).await;
                continue;
            }
            let mut piece = Vec::with_capacity(PIECE);
            let read = tokio::select! {
                // A new fault must apply to the bytes that were sent after it was set.
                biased;
                () = changed(&mut self.handle.faults) => continue,
                read = from.read_buf(&mut piece) => read,
            };
            if fault == Fault::HalfOpen {
                swallowed = true;
                self.count_injections(1);
                if !matches!(read, Ok(1..)) {
                    changed(&mut self.handle.faults).await;
                }
                continue;
            }
            match read {
                Ok(0) => return End::Closed,
                Ok(_) => {}
                Err(_) => return End::Reset,
            }
            self.learn_name(&mut head, &piece);
            match fault {
                Fault::Reset(after) | Fault::CutOff(after) => {
                    let random = &mut self.random;
                    let cut_at =
                        *cut_at.get_or_insert_with(|| carried + random.below(after.max(1)));
                    if carried + piece.len() as u64 > cut_at {
                        self.count_injections(1);
                        if let Fault::Reset(_) = fault {
                            return End::Reset;
                        }
                        let kept = cut(&mut framing, &piece, (cut_at - carried) as usize);
                        let _ = give.send((Instant::now(), piece[..kept].to_vec())).await;
                        return End::Closed;
                    }
                    framing.pass(&mut piece);
                }
                Fault::Corrupt(part, one_in) => {
                    cut_at = None;
                    let changed = framing.corrupt(&mut piece, part, one_in, &mut self.random);
                    self.count_injections(changed);
                }
                _ => {
                    cut_at = None;
                    framing.pass(&mut piece);
                    self.count_injections(usize::from(fault != Fault::None));
                }
            }
            carried += piece.len() as u64;
            let delay = match fault {
                Fault::Late(delay) => delay,
                _ => Duration::ZERO,
            };
            if give.send((Instant::now() + delay, piece)).await.is_err() {
                return End::Closed;
            }
        }
    }

    fn count_injections(&self, times: usize) {
        self.handle.injections.fetch_add(times as u64, Relaxed);
    }

    /// Extracts the node's name from the first frame: the node's hello in one direction, and
    /// the proxy's welcome in the other.
    fn learn_name(&self, head: &mut Vec<u8>, piece: &[u8]) {
        if self.name.get().is_some() {
            return;
        }
        head.extend_from_slice(piece);
        let Some((header, payload)) = head.split_first_chunk::<HEADER_LEN>() else {
            return;
        };
        let Ok(header) = Header::decode(header) else {
            return;
        };
        let Some(hello) = payload.get(..header.length as usize) else {
            return;
        };
        let hello: serde_json::Value = serde_json::from_slice(hello).unwrap_or_default();
        if let Some(name) = hello["node"].as_str() {
            let _ = self.name.set(name.to_owned());
        }
    }
}

/// The writing half of a lane.
struct Writer<'a> {
    name: &'a OnceLock<String>,
    faults: watch::Receiver<FaultTable>,
}

impl Writer<'_> {
    async fn write(
        self,
        mut to: WriteHalf<'_>,
        mut take: mpsc::Receiver<(Instant, Vec<u8>)>,
    ) -> End {
        while let Some((due, piece)) = take.recv().await {
            time::sleep_until(due).await;
            if to.write_all(&piece).await.is_err() {
                return End::Reset;
            }
            if let Fault::Slow(rate) = fault(self.name, &self.faults) {
                let seconds = piece.len() as f64 / rate.max(1) as f64;
                time::sleep(Duration::from_secs_f64(seconds)).await;
            }
        }
        End::Closed
    }
}

fn fault(name: &OnceLock<String>, faults: &watch::Receiver<FaultTable>) -> Fault {
    let faults = faults.borrow();
    let own = name.get().and_then(|name| faults.nodes.get(name));
    *own.unwrap_or(&faults.all)
}

async fn changed(faults: &mut watch::Receiver<FaultTable>) {
    if faults.changed().await.is_err() {
        future::pending::<()>().await;
    }
}

/// Returns how many bytes of `piece` to keep so that the stream ends inside a frame, at `at` or
/// just after it.
fn cut(framing: &mut Framing, piece: &[u8], at: usize) -> usize {
    let mut piece = piece.to_vec();
    framing.pass(&mut piece[..at]);
    let mut at = at;
    while framing.is_between() && at < piece.len() {
        framing.pass(&mut piece[at..=at]);
        at += 1;
    }
    at
}
