//! Holds back the end of a response until it is known to be right.
//!
//! The held bytes also keep a client from timing out: while no others arrive, it gets one each
//! second.

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, stream::BoxStream};
use infinicache_host::clock;

use crate::error::MirrorError;

/// The number of bytes that are held back during a transfer.
const HELD_BYTES: usize = 4096;

const KEEP_ALIVE: Duration = Duration::from_secs(1);

/// A stream of bytes that ends without an error only if they are right.
pub(crate) struct HeldBack {
    batches: Option<BoxStream<'static, Result<Vec<Bytes>, MirrorError>>>,
    /// The number of bytes that `batches` has yet to yield.
    remaining: u64,
    released: VecDeque<Bytes>,
    held: VecDeque<Bytes>,
}

impl HeldBack {
    pub(crate) fn new(
        batches: BoxStream<'static, Result<Vec<Bytes>, MirrorError>>,
        length: u64,
    ) -> Self {
        Self {
            batches: Some(batches),
            remaining: length,
            released: VecDeque::new(),
            held: VecDeque::new(),
        }
    }

    /// Waits until bytes can be sent, or until the end. Cancel safe.
    pub(crate) async fn ready(&mut self) -> Result<(), MirrorError> {
        while self.released.is_empty()
            && let Some(batches) = &mut self.batches
        {
            match clock::within(KEEP_ALIVE, batches.next()).await {
                Some(Some(pieces)) => self.receive(pieces?),
                Some(None) => {
                    self.batches = None;
                    self.released.append(&mut self.held);
                }
                None if self.held_bytes() > 1 => self.release(1),
                None => {}
            }
        }
        Ok(())
    }

    /// Returns the next bytes to send.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, MirrorError> {
        self.ready().await?;
        Ok(self.released.pop_front())
    }

    fn held_bytes(&self) -> usize {
        self.held.iter().map(Bytes::len).sum()
    }

    fn receive(&mut self, pieces: Vec<Bytes>) {
        let length: usize = pieces.iter().map(Bytes::len).sum();
        self.remaining = self.remaining.saturating_sub(length as u64);
        self.held
            .extend(pieces.into_iter().filter(|it| !it.is_empty()));
        // A short response is held whole, so that a failure can still get its own status.
        if self.remaining == 0 && self.held_bytes() <= 16 * HELD_BYTES || length == 0 {
            return self.detach();
        }
        self.release(self.held_bytes().saturating_sub(HELD_BYTES));
        self.detach();
    }

    /// Copies the held bytes, because their buffers count toward the memory that the read needs.
    fn detach(&mut self) {
        let copy = Bytes::from(self.held.make_contiguous().concat());
        self.held.clear();
        self.held.extend((!copy.is_empty()).then_some(copy));
    }

    fn release(&mut self, mut count: usize) {
        while count > 0
            && let Some(mut piece) = self.held.pop_front()
        {
            if piece.len() > count {
                self.held.push_front(piece.split_off(count));
            }
            count -= piece.len();
            self.released.push_back(piece);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use tokio::time;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn last_byte_waits_for_the_verdict_however_long_that_takes() {
        for sizes in [&[1][..], &[3, 2], &[100_000, 7], &[5, 100_000]] {
            for is_right in [true, false] {
                let length: usize = sizes.iter().sum();
                let bytes = Bytes::from_iter((0..length).map(|it| (it % 251) as u8));
                let mut rest = bytes.clone();
                let batches = Vec::from_iter(sizes.iter().map(|it| Ok(vec![rest.split_to(*it)])));
                let verdict = stream::once(time::sleep(Duration::from_secs(5000)));
                let verdict = verdict.filter_map(move |()| async move {
                    (!is_right).then_some(Err(MirrorError::Mismatch))
                });
                let mut body =
                    HeldBack::new(stream::iter(batches).chain(verdict).boxed(), length as u64);
                let (mut sent, began) = (Vec::new(), time::Instant::now());
                while let Ok(Some(piece)) = body.next().await {
                    sent.extend_from_slice(&piece);
                    let is_early = began.elapsed() < Duration::from_secs(5000);
                    assert!(!is_early || sent.len() < length);
                }
                assert_eq!(sent, bytes[..length - usize::from(!is_right)], "{sizes:?}");
            }
        }
    }
}
