//! Forwards commands from a client to the leader.
//!
//! Commands are forwarded as they arrive, and pipelined commands share one write. A large value is
//! first uploaded to the nodes, while the leader runs the earlier commands. Later commands wait.
//!
//! If the leader is lost, unsent commands go to the next leader. The exception is a large argument
//! that was being streamed to the leader itself: it is not buffered, so its command fails.

use std::{
    future::{Future, pending},
    io, mem,
    pin::pin,
    time::Duration,
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use infinicache_connection::{Connection, Error as ClientError, Input, Output, Value};
use infinicache_engine::{Pool, Source};
use infinicache_host::{clock, watch};
use infinicache_remote::{LeaderClient, SentValues, format_error_reply};
use infinicache_resp::{Command, STREAM_THRESHOLD, request};
use infinicache_wire::{
    control::Verb,
    front::{self, FrontCommand},
    s3_direct,
};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncWrite, AsyncWriteExt},
    time,
};
use tokio_util::sync::CancellationToken;

use crate::{
    argument::Arguments,
    caller::Caller,
    counters::Counters,
    error::{Interruption, SessionError},
    journal::{Journal, NOT_RUN, Resumption},
    write::{UploadedValue, Uploader},
};

/// Buffered commands are flushed at this many bytes, even if more are ready to be read.
const FLUSH_AT: usize = 64 << 10;

/// Time that a large value waits for the leader to confirm that the client is authenticated. An
/// earlier `AUTH` may still be in flight.
const AUTH_TIMEOUT: Duration = Duration::from_secs(1);

/// Commands that are redirected to the leader, because they switch the connection to the front or
/// link protocol.
const FOR_LEADER: [&str; 3] = [front::COMMAND, FrontCommand::PEER, Verb::Link.name()];

/// Commands that only a front may send, in addition to [`FrontCommand::RESTORING`].
const FRONT_ONLY: [&str; 3] = [FrontCommand::AGAIN, FrontCommand::WAIT, front::REFUSE];

/// The client-to-leader half of a session.
pub(crate) struct Commands<'a, R, W> {
    caller: &'a Caller,
    client: &'a mut Connection<R, W>,
    journal: &'a Mutex<Journal>,
    counters: &'a Counters,
    /// True if the client has authenticated or does not need to.
    is_authenticated: watch::Receiver<bool>,
    uploader: Uploader<'a>,
    /// The uploaded values of the commands that are not in the journal yet.
    sent: SentValues,
    /// Encoded commands that have not been sent yet. `lengths` has the length of each.
    requests: BytesMut,
    lengths: Vec<usize>,
    /// True after a protocol error: no more commands are read.
    is_over: bool,
}

/// The connection to the leader.
pub(crate) struct Upstream<'a, P> {
    pub(crate) socket: &'a mut P,
    pub(crate) proxy: &'a LeaderClient,
    /// Cancelled when the leader stops sending.
    pub(crate) lost: &'a CancellationToken,
}

impl<P: AsyncWrite + Unpin> Upstream<'_, P> {
    /// Writes all of `bytes`, unless the leader is lost first.
    async fn write(&mut self, bytes: &mut impl Buf) -> Result<(), Interruption> {
        tokio::select! {
            biased;
            () = self.lost.cancelled() => Err(Interruption::Lost),
            written = self.socket.write_all_buf(bytes) => written.map_err(|_| Interruption::Lost),
        }
    }
}

impl<'a, R: Input, W: Output> Commands<'a, R, W> {
    pub(crate) fn new(
        caller: &'a Caller,
        client: &'a mut Connection<R, W>,
        journal: &'a Mutex<Journal>,
        counters: &'a Counters,
        is_known: watch::Receiver<bool>,
        uploader: Uploader<'a>,
    ) -> Self {
        Self {
            caller,
            client,
            journal,
            counters,
            is_authenticated: is_known,
            uploader,
            sent: SentValues::default(),
            requests: BytesMut::new(),
            lengths: Vec::new(),
            is_over: false,
        }
    }

    /// Restores the session, waits for `may_run`, and then replays and forwards commands. Returns
    /// when the client closes, when `stop` completes between two commands, or when the leader is lost.
    pub(crate) async fn forward<P: AsyncWrite + Unpin>(
        &mut self,
        mut resumption: Resumption,
        may_run: impl Future,
        mut to: Upstream<'_, P>,
        stop: impl Future,
    ) -> Result<(), SessionError> {
        let passing = async {
            to.write(&mut resumption.restore).await?;
            to.lost.run_until_cancelled(may_run).await;
            if !resumption.replay.is_empty() {
                to.write(&mut self.promise().chain(resumption.replay))
                    .await?;
            }
            self.forward_all(&mut to, stop).await?;
            self.flush(&mut to).await?;
            to.socket.shutdown().await.map_err(|_| Interruption::Lost)
        };
        match passing.await {
            Ok(()) | Err(Interruption::Lost) => Ok(()),
            Err(Interruption::Client(error)) => Err(error.into()),
        }
    }

    async fn forward_all<P: AsyncWrite + Unpin>(
        &mut self,
        to: &mut Upstream<'_, P>,
        stop: impl Future,
    ) -> Result<(), Interruption> {
        let mut stop = pin!(stop);
        while !self.is_over {
            if self.requests.len() >= FLUSH_AT || !self.client.is_ready() {
                self.flush(to).await?;
            }
            let stop = async {
                tokio::select! {
                    biased;
                    () = to.lost.cancelled() => {}
                    _ = &mut stop => {}
                }
            };
            match self.client.next_command(stop).await {
                Ok(Some(command)) => self.forward_one(command, to).await?,
                Ok(None) if to.lost.is_cancelled() => return Err(Interruption::Lost),
                Ok(None) => return Ok(()),
                Err(error) => self.handle_read_error(error)?,
            }
        }
        Ok(())
    }

    /// Queues a final error reply for a protocol error. Returns any other error unchanged.
    fn handle_read_error(&mut self, error: ClientError) -> Result<(), ClientError> {
        let ClientError::Protocol(reason) = error else {
            return Err(error);
        };
        self.is_over = true;
        self.refuse(&format!("ERR Protocol error: {reason}"));
        Ok(())
    }

    /// Waits for the client's next command without consuming it. Used while there is no leader.
    /// Returns `false` if the client has disconnected.
    ///
    /// # Cancellation
    ///
    /// Cancel safe.
    pub(crate) async fn wait_for_command(&mut self) -> Result<bool, SessionError> {
        if self.is_over {
            return Ok(!self.lengths.is_empty());
        }
        match self.client.next_command(pending::<()>()).await {
            Ok(Some(command)) => self.client.put_back(command),
            Ok(None) => return Ok(false),
            Err(error) => self.handle_read_error(error)?,
        }
        Ok(true)
    }

    /// Returns whether there are commands that have not been sent to any leader.
    pub(crate) fn has_unsent(&mut self) -> bool {
        !self.lengths.is_empty() || self.client.is_ready()
    }

    /// Discards the unsent commands and returns their number.
    pub(crate) async fn discard_unsent(&mut self) -> Result<usize, SessionError> {
        self.requests.clear();
        self.sent = SentValues::default();
        let mut count = mem::take(&mut self.lengths).len();
        while let Some(command) = self.client.ready() {
            count += 1;
            if command.large.is_some() {
                self.client.discard_rest().await?;
            }
        }
        Ok(count)
    }

    /// Records the buffered commands in the journal and sends them.
    async fn flush<P: AsyncWrite + Unpin>(
        &mut self,
        to: &mut Upstream<'_, P>,
    ) -> Result<(), Interruption> {
        if self.lengths.is_empty() {
            return Ok(());
        }
        if to.lost.is_cancelled() {
            // Keep them out of the journal, so that they are not in doubt at the next leader.
            return Err(Interruption::Lost);
        }
        let promise = self.promise();
        let requests = self.requests.split().freeze();
        let now = self.counters.committed();
        self.journal
            .lock()
            .send(&requests, &self.lengths, now, to.proxy.budget());
        self.lengths.clear();
        self.journal_values();
        to.write(&mut promise.chain(requests)).await
    }

    /// Moves the uploaded values to the journal, which must have their commands.
    fn journal_values(&mut self) {
        let values = mem::take(&mut self.sent);
        self.journal.lock().keep_until_answered(values);
    }

    /// Returns the request that tells the leader how long the next commands are waited for, if needed.
    fn promise(&self) -> Bytes {
        let mut journal = self.journal.lock();
        let has_unanswered = journal.unanswered() > 0;
        journal.promise.as_mut().map_or_else(Bytes::new, |promise| {
            promise.before_commands(has_unanswered, clock::now())
        })
    }

    async fn forward_one<P: AsyncWrite + Unpin>(
        &mut self,
        command: Command,
        to: &mut Upstream<'_, P>,
    ) -> Result<(), Interruption> {
        if self.try_answer(&command, to.proxy) {
            return Ok(());
        }
        if command.large.is_some() {
            if let Err(lost) = self.flush(to).await {
                self.client.put_back(command);
                return Err(lost);
            }
            return self.forward_large(command, to).await;
        }
        let is_any_of = |names: &[&str]| {
            let name = command.args.first();
            let is = |own: &&str| name.is_some_and(|it| own.as_bytes().eq_ignore_ascii_case(it));
            names.iter().any(is)
        };
        if is_any_of(&FOR_LEADER) {
            let leader = self.caller.leader_at(to.proxy.address());
            self.refuse(&format!("{} {leader}", front::REDIRECT));
            return Ok(());
        }
        if is_any_of(&[s3_direct::PORT_COMMAND]) {
            let argument = command.args.get(1).map(|it| &it[..]);
            self.refuse(&self.caller.ports.reply(argument));
            return Ok(());
        }
        // If one were queued in a transaction and replayed, the next leader would trust it as
        // coming from this front.
        if is_any_of(&FRONT_ONLY) || is_any_of(&FrontCommand::RESTORING) {
            self.refuse("ERR unknown command: reserved for fronts");
            return Ok(());
        }
        let before = self.requests.len();
        request::begin(&mut self.requests, command.count);
        self.queue_arguments(&command.args);
        self.lengths.push(self.requests.len() - before);
        Ok(())
    }

    fn queue_arguments(&mut self, args: &[Bytes]) {
        for arg in args {
            request::argument(&mut self.requests, arg);
        }
    }

    /// Answers `command` without the leader if possible, and returns whether it did.
    fn try_answer(&self, command: &Command, proxy: &LeaderClient) -> bool {
        let mut journal = self.journal.lock();
        let is_alone =
            self.lengths.is_empty() && journal.unanswered() == 0 && command.large.is_none();
        journal
            .leased_reads
            .try_answer(proxy, &command.args, is_alone)
    }

    /// Forwards a command that has large arguments. All earlier commands must have been flushed.
    async fn forward_large<P: AsyncWrite + Unpin>(
        &mut self,
        mut command: Command,
        to: &mut Upstream<'_, P>,
    ) -> Result<(), Interruption> {
        request::begin(&mut self.requests, command.count);
        let (mut arguments, mut values) = (Arguments::default(), Vec::new());
        let mut is_begun = false;
        while let Some(length) = command.large {
            self.queue_arguments(&command.args);
            arguments.record(&command.args);
            let key = arguments.key_of_next().cloned();
            let key = key.filter(|_| length > STREAM_THRESHOLD as u64);
            let passed = match key {
                Some(key) if self.may_send().await => match self.send(&key, length, to).await {
                    Ok(value) => {
                        self.requests.put_slice(value.reference().as_bytes());
                        values.push(value);
                        Ok(())
                    }
                    Err(refused) => Err(refused),
                },
                _ => {
                    if !mem::replace(&mut is_begun, true) {
                        self.requests =
                            BytesMut::from(&[&self.promise()[..], &self.requests].concat()[..]);
                        self.journal.lock().send_large(self.counters.committed());
                    }
                    match self.stream(length, to).await {
                        Err(Interruption::Lost) => Err(NOT_RUN.to_owned()),
                        streamed => Ok(streamed?),
                    }
                }
            };
            if let Err(refused) = passed {
                return self.abort_large(&refused, is_begun).await;
            }
            arguments.record_large();
            command = self.client.rest().await?;
        }
        self.queue_arguments(&command.args);
        values
            .into_iter()
            .for_each(|value| value.leave(&mut self.sent));
        if is_begun {
            // Part of the command was streamed and it is already in the journal, so send the rest.
            self.journal_values();
            let mut rest = self.requests.split();
            return to.write(&mut rest).await;
        }
        self.lengths.push(self.requests.len());
        Ok(())
    }

    /// Fails a large command. `is_begun` is true if the leader has received part of it.
    async fn abort_large(&mut self, refused: &str, is_begun: bool) -> Result<(), Interruption> {
        // If the client's connection was the cause, this returns its error.
        self.client.discard_rest().await?;
        self.requests.clear();
        if is_begun {
            self.journal.lock().refuse_last(refused);
            // The leader is waiting for the rest of the command, so this connection is unusable.
            return Err(Interruption::Lost);
        }
        self.refuse(refused);
        Ok(())
    }

    /// Queues a command that makes the leader reply with an error, which keeps replies in order.
    fn refuse(&mut self, text: &str) {
        let before = self.requests.len();
        request::encode(&mut self.requests, &[front::REFUSE, text]);
        self.lengths.push(self.requests.len() - before);
    }

    /// Returns whether the leader confirms within [`AUTH_TIMEOUT`] that the client is
    /// authenticated.
    async fn may_send(&mut self) -> bool {
        let known = self.is_authenticated.wait_for(|is_known| *is_known);
        matches!(time::timeout(AUTH_TIMEOUT, known).await, Ok(Ok(_)))
    }

    /// Uploads a value to the nodes. The error is the text of the reply for the client.
    async fn send<P>(
        &mut self,
        key: &Bytes,
        length: u64,
        to: &Upstream<'_, P>,
    ) -> Result<UploadedValue, String> {
        let value = Body(self.client.value());
        let sent = self.uploader.send(to.proxy, key, length, value).await;
        sent.map_err(|error| format_error_reply(&error.for_front_upload()))
    }

    /// Streams a large argument to the leader as it arrives.
    async fn stream<P: AsyncWrite + Unpin>(
        &mut self,
        length: u64,
        to: &mut Upstream<'_, P>,
    ) -> Result<(), Interruption> {
        request::begin_argument(&mut self.requests, length);
        to.write(&mut self.requests.split()).await?;
        let mut left = length;
        while left > 0 {
            let here = left.min(STREAM_THRESHOLD as u64);
            let mut value = self.client.value();
            let mut piece = tokio::select! {
                biased;
                () = to.lost.cancelled() => return Err(Interruption::Lost),
                piece = value.read(here as usize) => piece.map_err(ClientError::Io)?,
            };
            to.write(&mut piece).await?;
            left -= here;
        }
        self.requests.put_slice(b"\r\n");
        Ok(())
    }
}

/// A [`Source`] that reads a value from the client's connection.
struct Body<'a, R>(Value<'a, R>);

impl<R: Input> Source for Body<'_, R> {
    async fn read(&mut self, length: usize) -> io::Result<Bytes> {
        self.0.read(length).await
    }
}
