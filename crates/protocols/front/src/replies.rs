//! From the proxy to the client.
//!
//! What a proxy sends is held until it says that its commands have been answered: so a client is
//! never left with a part of a reply that another proxy would repeat. A reply that is long is passed
//! on as it comes.

use std::{io, mem, time::Duration};

use bytes::{Bytes, BytesMut};
use infinicache_connection::{Error as ClientError, Output, Writer};
use infinicache_engine::{Error as PoolError, Reader};
use infinicache_host::watch;
use infinicache_remote::{Proxy, refusal_text};
use infinicache_resp::Outbox;
use infinicache_wire::front::{Mark, ValueReference};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    time,
};
use tokio_util::sync::CancellationToken;

use crate::{
    commands::lock,
    counters::Counters,
    error::SessionError,
    journal::Journal,
    scanner::{Piece, Scanner},
};

/// How many bytes are received at once.
const RECEIVE: usize = 64 << 10;

/// Bytes of a reply that are held until it is whole.
const HOLD: usize = 256 << 10;

/// How a proxy has ended a session, or left it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ended {
    /// The client has nothing more to expect.
    Over,
    /// What was not answered was not begun.
    Away,
    /// The front does not know what has become of that.
    Lost,
}

/// Passes replies on to one client.
pub(crate) struct Replies<'a, W> {
    pub(crate) client: Writer<W>,
    pub(crate) journal: &'a Mutex<Journal>,
    pub(crate) counters: &'a Counters,
    pub(crate) is_known: watch::Sender<bool>,
    /// How long the nodes may take to give any of a value.
    pub(crate) deadline: Duration,
    /// Whether the client has received a part of what is not whole yet.
    pub(crate) is_cut: bool,
}

impl<W: Output> Replies<'_, W> {
    /// Passes on what has been `received`, and what comes until the proxy sends no more, or is
    /// given up.
    pub(crate) async fn pass<R: AsyncRead + Unpin>(
        &mut self,
        proxy: &Proxy,
        upstream: &mut R,
        mut received: BytesMut,
        given_up: &CancellationToken,
    ) -> Result<Ended, SessionError> {
        let (mut scanner, mut outbox) = (Scanner::default(), Outbox::default());
        let (mut held, mut bytes) = (Vec::new(), 0);
        loop {
            while let Some(piece) = scanner.next(&mut received)? {
                match piece {
                    Piece::Mark(Mark::Answered { commands, waiting }) => {
                        lock(self.journal).answered(commands, waiting)?;
                        bytes = 0;
                        self.give(proxy, &mut held, &mut outbox).await?;
                        self.is_cut = false;
                    }
                    Piece::Mark(Mark::Known(is_known)) => {
                        lock(self.journal).is_known = is_known;
                        self.is_known.send_replace(is_known);
                    }
                    Piece::Mark(Mark::Committed(committed)) => self.counters.reached(committed),
                    Piece::Mark(Mark::Bound) => lock(self.journal).describe(None),
                    Piece::Session(session, is_silent) => {
                        let mut journal = lock(self.journal);
                        journal.describe(Some(session));
                        journal.is_silent = is_silent;
                    }
                    Piece::Mark(end @ (Mark::End | Mark::Away)) => {
                        self.client.send(&mut outbox).await?;
                        return Ok(if end == Mark::End {
                            Ended::Over
                        } else {
                            Ended::Away
                        });
                    }
                    Piece::Mark(Mark::Session { .. }) => {}
                    piece => {
                        if let Piece::Replies(replies) = &piece {
                            bytes += replies.len();
                        }
                        held.push(piece);
                        if bytes > HOLD {
                            bytes = 0;
                            self.is_cut = true;
                            self.give(proxy, &mut held, &mut outbox).await?;
                        }
                    }
                }
            }
            let in_doubt = mem::take(&mut scanner.in_doubt);
            if in_doubt > 0 {
                self.counters.in_doubt.inc_by(in_doubt);
            }
            self.client.send(&mut outbox).await?;
            received.reserve(RECEIVE);
            let read = tokio::select! {
                biased;
                read = upstream.read_buf(&mut received) => read,
                () = given_up.cancelled() => return Ok(Ended::Lost),
            };
            // A proxy that is lost may reset the connection.
            if !matches!(read, Ok(1..)) {
                return Ok(Ended::Lost);
            }
        }
    }

    /// Gives the client what was held.
    async fn give(
        &mut self,
        proxy: &Proxy,
        held: &mut Vec<Piece>,
        outbox: &mut Outbox,
    ) -> Result<(), SessionError> {
        for piece in held.drain(..) {
            match piece {
                Piece::Replies(replies) => outbox.part(replies),
                Piece::Reference(text) => self.value(proxy, &text, outbox).await?,
                Piece::Mark(_) | Piece::Session(..) => {}
            }
        }
        Ok(())
    }

    /// Replies with errors in the place of a proxy.
    pub(crate) async fn refuse(&mut self, error: &str, times: usize) -> Result<(), SessionError> {
        let mut outbox = Outbox::default();
        for _ in 0..times {
            outbox.error(error.as_bytes());
        }
        self.client.send(&mut outbox).await?;
        Ok(())
    }

    /// Replies with the value that a reference stands for.
    async fn value(
        &mut self,
        proxy: &Proxy,
        text: &Bytes,
        outbox: &mut Outbox,
    ) -> Result<(), SessionError> {
        let reference: ValueReference = serde_json::from_slice(text)?;
        let range = reference.offset..reference.offset.saturating_add(reference.length);
        let mut parts = match proxy.referred(reference.located) {
            Ok(found) => {
                let mut reader = Reader::new(proxy.clone(), found, range);
                next(&mut reader, self.deadline)
                    .await
                    .map(|first| (reader, first))
            }
            Err(error) => Err(error),
        };
        let (reader, first) = match &mut parts {
            Ok((reader, first)) => (reader, mem::take(first)),
            Err(error) => {
                outbox.error(refusal_text(error).as_bytes());
                return Ok(());
            }
        };
        outbox.begin_bulk(reference.length);
        let (mut left, mut parts) = (reference.length, first);
        loop {
            left = left.saturating_sub(parts.iter().map(|part| part.len() as u64).sum());
            parts.into_iter().for_each(|part| outbox.part(part));
            if left == 0 {
                break;
            }
            // While one stripe is sent the next is fetched.
            let (sent, fetched) =
                tokio::join!(self.client.send(outbox), next(reader, self.deadline));
            sent?;
            parts = fetched.map_err(io::Error::other)?;
            if parts.is_empty() {
                return Err(ClientError::ReplyAborted.into());
            }
        }
        outbox.end_bulk();
        Ok(())
    }
}

/// The next parts of a value; none at its end.
async fn next(reader: &mut Reader<Proxy>, deadline: Duration) -> Result<Vec<Bytes>, PoolError> {
    let coming = time::timeout(deadline, reader.next()).await;
    match coming {
        Ok(Ok(parts)) => Ok(parts.unwrap_or_default()),
        // They may have moved since the reference was made: only the leader knows of a loss.
        Ok(Err(PoolError::Lost { .. })) => Err(PoolError::Unreachable(
            "the value's chunks are not where the proxy said".into(),
        )),
        Ok(Err(error)) => Err(error),
        Err(_) => Err(PoolError::TimedOut("the value did not come".into())),
    }
}
