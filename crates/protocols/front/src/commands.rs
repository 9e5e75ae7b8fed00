//! From the client to the proxy.
//!
//! Commands are passed on as they come, those that come together in one write. A long value is sent
//! to the nodes first, while earlier commands are run; what follows it waits, as it would anywhere.
//!
//! A proxy that is lost takes nothing from the client: what has not been sent goes to the next one.
//! Only a long argument that was on its way to the proxy itself is gone, and its command is refused.

use std::{
    future::{Future, pending},
    io, mem,
    pin::pin,
    time::Duration,
};

use bytes::{BufMut, Bytes, BytesMut};
use infinicache_connection::{Connection, Error as ClientError, Input, Output, Value};
use infinicache_engine::{Pool, Source};
use infinicache_host::watch;
use infinicache_remote::{Proxy, SentValues, refusal_text};
use infinicache_resp::{Command, STREAM_THRESHOLD, request};
use infinicache_wire::{
    control::Verb,
    front::{self, FrontCommand},
};
use parking_lot::{Mutex, MutexGuard};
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
    journal::{Journal, NOT_RUN},
    write::{UploadedValue, Uploader},
};

/// Commands are passed on once they are this many bytes, even if more have come.
const FLUSH_AT: usize = 64 << 10;

/// How long a long value waits for the proxy to say that the client may send any: an `AUTH` before it
/// may be on its way.
const AUTH_TIMEOUT: Duration = Duration::from_secs(1);

/// Commands that only the proxy which leads can take: another front begins, or frames follow.
const FOR_LEADER: [&str; 3] = [front::COMMAND, FrontCommand::PEER, Verb::Link.name()];

/// Others that a front gives itself, besides those that restore a session.
const OWN: [&str; 2] = [FrontCommand::AGAIN, front::REFUSE];

/// Passes the commands of one client on.
pub(crate) struct Commands<'a, R, W> {
    caller: &'a Caller,
    client: &'a mut Connection<R, W>,
    journal: &'a Mutex<Journal>,
    counters: &'a Counters,
    /// Whether the client has said who it is, or need not.
    is_known: watch::Receiver<bool>,
    uploader: Uploader<'a>,
    /// What was sent has to outlast the proxy's taking it over.
    sent: SentValues,
    /// Commands that were not sent yet, and how long each is.
    requests: BytesMut,
    lengths: Vec<usize>,
    /// Whether the client has nothing more to ask.
    is_over: bool,
}

/// Where commands go.
pub(crate) struct Upstream<'a, P> {
    pub(crate) socket: &'a mut P,
    pub(crate) proxy: &'a Proxy,
    /// The proxy sends no more.
    pub(crate) lost: &'a CancellationToken,
}

impl<P: AsyncWrite + Unpin> Upstream<'_, P> {
    /// Sends all bytes.
    async fn write(&mut self, bytes: &mut impl bytes::Buf) -> Result<(), Interruption> {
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
            is_known,
            uploader,
            sent: SentValues::default(),
            requests: BytesMut::new(),
            lengths: Vec::new(),
            is_over: false,
        }
    }

    /// Sends what `resumes` the session, and passes on what comes until there is no more, or `stop`
    /// completes between two commands; or until the proxy is lost.
    pub(crate) async fn pass<P: AsyncWrite + Unpin>(
        &mut self,
        mut resumes: Bytes,
        mut to: Upstream<'_, P>,
        stop: impl Future,
    ) -> Result<(), SessionError> {
        // Commands that are sent again may refer to these.
        let _earlier = mem::take(&mut self.sent);
        let passing = async {
            to.write(&mut resumes).await?;
            self.pass_all(&mut to, stop).await?;
            self.flush(&mut to).await?;
            to.socket.shutdown().await.map_err(|_| Interruption::Lost)
        };
        match passing.await {
            Ok(()) | Err(Interruption::Lost) => Ok(()),
            Err(Interruption::Client(error)) => Err(error.into()),
        }
    }

    async fn pass_all<P: AsyncWrite + Unpin>(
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
                Ok(Some(command)) => self.one(command, to).await?,
                Ok(None) if to.lost.is_cancelled() => return Err(Interruption::Lost),
                Ok(None) => return Ok(()),
                Err(error) => self.end(error)?,
            }
        }
        Ok(())
    }

    /// What the client sends makes no sense, so it gets an error, and that is all; or its connection failed.
    fn end(&mut self, error: ClientError) -> Result<(), Interruption> {
        let ClientError::Protocol(reason) = error else {
            return Err(error.into());
        };
        self.is_over = true;
        self.refuse(&format!("ERR Protocol error: {reason}"));
        Ok(())
    }

    /// Waits until the client asks for something, while there is no proxy; `false` if it has left.
    ///
    /// # Cancellation
    ///
    /// Safe.
    pub(crate) async fn is_asked(&mut self) -> Result<bool, SessionError> {
        if self.is_over {
            return Ok(!self.lengths.is_empty());
        }
        match self.client.next_command(pending::<()>()).await {
            Ok(Some(command)) => self.client.put_back(command),
            Ok(None) => return Ok(false),
            Err(error) => match self.end(error) {
                Err(Interruption::Client(error)) => return Err(error.into()),
                _ => return Ok(true),
            },
        }
        Ok(true)
    }

    /// Whether there are commands that no proxy was sent.
    pub(crate) fn has_some(&mut self) -> bool {
        !self.lengths.is_empty() || self.client.is_ready()
    }

    /// Throws these away; how many there were.
    pub(crate) async fn give_up(&mut self) -> Result<usize, SessionError> {
        self.requests.clear();
        let mut count = mem::take(&mut self.lengths).len();
        while let Some(command) = self.client.ready() {
            count += 1;
            if command.large.is_some() {
                self.client.discard_rest().await?;
            }
        }
        Ok(count)
    }

    /// Sends the commands that wait for that.
    async fn flush<P: AsyncWrite + Unpin>(
        &mut self,
        to: &mut Upstream<'_, P>,
    ) -> Result<(), Interruption> {
        if self.lengths.is_empty() {
            return Ok(());
        }
        if to.lost.is_cancelled() {
            // They go to the next proxy, and are in no doubt.
            return Err(Interruption::Lost);
        }
        let mut requests = self.requests.split().freeze();
        let now = self.counters.committed();
        lock(self.journal).send(&requests, &self.lengths, now, to.proxy.budget());
        self.lengths.clear();
        to.write(&mut requests).await
    }

    async fn one<P: AsyncWrite + Unpin>(
        &mut self,
        command: Command,
        to: &mut Upstream<'_, P>,
    ) -> Result<(), Interruption> {
        if command.large.is_some() {
            if let Err(lost) = self.flush(to).await {
                self.client.put_back(command);
                return Err(lost);
            }
            return self.long(command, to).await;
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
        // The next proxy would take one that waits for `EXEC` for the word of this front.
        if is_any_of(&OWN) || is_any_of(&FrontCommand::RESTORING) {
            self.refuse("ERR unknown command: it is one of fronts");
            return Ok(());
        }
        let before = self.requests.len();
        request::begin(&mut self.requests, command.count);
        for arg in &command.args {
            request::argument(&mut self.requests, arg);
        }
        self.lengths.push(self.requests.len() - before);
        Ok(())
    }

    /// Passes on a command with long arguments. What was before has been sent.
    async fn long<P: AsyncWrite + Unpin>(
        &mut self,
        mut command: Command,
        to: &mut Upstream<'_, P>,
    ) -> Result<(), Interruption> {
        request::begin(&mut self.requests, command.count);
        let (mut arguments, mut values) = (Arguments::default(), Vec::new());
        let mut is_begun = false;
        while let Some(length) = command.large {
            command
                .args
                .iter()
                .for_each(|arg| request::argument(&mut self.requests, arg));
            arguments.saw(&command.args);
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
                        lock(self.journal).send_long(self.counters.committed());
                    }
                    match self.stream(length, to).await {
                        Err(Interruption::Lost) => Err(NOT_RUN.to_owned()),
                        streamed => Ok(streamed?),
                    }
                }
            };
            if let Err(refused) = passed {
                return self.give_up_long(&refused, is_begun).await;
            }
            arguments.saw_long();
            command = self.client.rest().await?;
        }
        command
            .args
            .iter()
            .for_each(|arg| request::argument(&mut self.requests, arg));
        values
            .into_iter()
            .for_each(|value| value.leave(&mut self.sent));
        if is_begun {
            // It may be whole by now.
            let mut rest = self.requests.split();
            return to.write(&mut rest).await;
        }
        self.lengths.push(self.requests.len());
        Ok(())
    }

    /// Refuses a long command, of which a part may have been sent.
    async fn give_up_long(&mut self, refused: &str, is_begun: bool) -> Result<(), Interruption> {
        // If it was the connection that failed, this says so.
        self.client.discard_rest().await?;
        self.requests.clear();
        if is_begun {
            lock(self.journal).refuse_last(refused);
            // The proxy waits for the rest in vain.
            return Err(Interruption::Lost);
        }
        self.refuse(refused);
        Ok(())
    }

    /// Has the proxy answer with an error, in its turn.
    fn refuse(&mut self, text: &str) {
        let before = self.requests.len();
        request::encode(&mut self.requests, &[front::REFUSE, text]);
        self.lengths.push(self.requests.len() - before);
    }

    /// Whether the client may send values, as far as the proxy says in time.
    async fn may_send(&mut self) -> bool {
        let known = self.is_known.wait_for(|is_known| *is_known);
        matches!(time::timeout(AUTH_TIMEOUT, known).await, Ok(Ok(_)))
    }

    /// Sends a value to the nodes; or tells why not.
    async fn send<P>(
        &mut self,
        key: &Bytes,
        length: u64,
        to: &Upstream<'_, P>,
    ) -> Result<UploadedValue, String> {
        let value = Body(self.client.value());
        let sent = self.uploader.send(to.proxy, key, length, value).await;
        sent.map_err(|error| refusal_text(&error))
    }

    /// Passes a long argument on as it comes.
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

/// The journal of a session, between any two changes.
pub(crate) fn lock(journal: &Mutex<Journal>) -> MutexGuard<'_, Journal> {
    journal.lock()
}

/// A value as the client sends it.
struct Body<'a, R>(Value<'a, R>);

impl<R: Input> Source for Body<'_, R> {
    async fn read(&mut self, length: usize) -> io::Result<Bytes> {
        self.0.read(length).await
    }
}
