//! One client's connection, and what all of them share.

pub(crate) mod backlog;
pub(crate) mod presence;
pub(crate) mod reply;
pub(crate) mod revocation;
pub(crate) mod send;
pub(crate) mod unread;

use std::{
    future::pending,
    io, mem,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::{Buf, Bytes};
use futures_util::future::{Either, select};
use infinicache_cache::{Cache, ConnectionResources, Keyspace};
use infinicache_connection::{Connection, Error, Input, Output};
use infinicache_host::{clock, random};
use infinicache_resp::{Command, MemoryClaim, Protocol};
use infinicache_wire::Secret;
use redis_protocol::resp2::types::BytesFrame;
use tokio_util::sync::CancellationToken;

use self::{
    backlog::{Backlog, Item, PendingValue, Sending},
    presence::{Presence, ReplyMode},
    reply::{Reply, hexadecimal},
    send::ReplySender,
    unread::Unread,
};
use super::error_reply::ErrorReply;
use crate::{
    acl::{
        accounts::{Account, AccountListener, Accounts},
        acl_file::AclFile,
        denials::Context,
    },
    commands::{
        scripting::script::library::Scripts,
        server::{encoding_bounds::EncodingBounds, runtime_changes::RuntimeChanges},
        transaction::state::Transaction,
    },
    dispatch::outcome::ToSend,
    forwarded::{link::FrontLink, peer::Proof},
    notify::{Hub, monitors::SeenCommand},
    server::ServerSettings,
    stats::{
        info::Meter,
        latency::LatencyMonitor,
        observer::RedisObserver,
        record::{CommandRecord, CommandResult},
        slow_log::{Sender, SlowLog},
    },
    table::spec::Spec,
};

/// How long a client may take nothing of its replies before more of its commands are run.
const SEND_TIMEOUT: Duration = Duration::from_millis(50);

/// Bytes of replies that every connection may have queued. For more there has to be memory.
const QUEUED: usize = 64 << 10;

/// Commands that are reported at once, if so many follow each other without a wait.
const TOLD_AT_ONCE: usize = 64;

/// What all connections share.
pub(crate) struct ServerContext {
    pub(crate) keyspace: Keyspace,
    pub(crate) observer: Arc<RedisObserver>,
    pub(crate) hub: Arc<Hub>,
    /// Who may do what.
    accounts: Accounts,
    /// Where that is kept, if it is.
    acl_file: Option<AclFile>,
    /// What is kept for clients that do not read.
    unread: Unread,
    pub(crate) scripts: Scripts,
    /// The id of the last connection.
    last_client: AtomicU64,
    /// What no other run of the proxy has: 40 hexadecimal digits.
    pub(crate) run_id: String,
    pub(crate) meter: Meter,
    pub(crate) slow_log: Arc<SlowLog>,
    pub(crate) latency: LatencyMonitor,
    pub(crate) encodings: EncodingBounds,
    pub(crate) runtime_changes: RuntimeChanges,
    /// The pool's secret. A front that knows it may act for any user.
    pub(crate) secret: Secret,
    /// The number of commands that event loops have answered.
    #[cfg(test)]
    pub(crate) event_loop_replies: AtomicU64,
}

impl ServerContext {
    /// Creates the context for clients of `cache`.
    pub(crate) fn new(cache: Cache, settings: ServerSettings) -> Self {
        let keyspace = Keyspace::new(cache.clone());
        let hub = Arc::new(Hub::new(keyspace.key_changes()));
        let (tenants_of, key_events) = (keyspace.clone(), hub.key_events.clone());
        let announcer = hub.clone();
        settings.accounts.listen(AccountListener {
            set_tenants: Box::new(move |tenants| {
                key_events.set_tenants(tenants.clone());
                tenants_of.set_tenants(tenants);
            }),
            changed: Box::new(move || announcer.announce_change()),
        });
        let observer = RedisObserver::new(cache, settings.metrics, settings.port, settings.limits);
        Self {
            keyspace,
            runtime_changes: RuntimeChanges::new(hub.clone()),
            hub,
            observer: Arc::new(observer),
            accounts: settings.accounts,
            acl_file: settings.acl_file,
            unread: Unread::default(),
            scripts: Scripts::default(),
            last_client: AtomicU64::new(0),
            run_id: run_id(),
            meter: Meter::default(),
            slow_log: settings.slow_log,
            latency: LatencyMonitor::default(),
            encodings: EncodingBounds::default(),
            secret: settings.secret,
            #[cfg(test)]
            event_loop_replies: AtomicU64::new(0),
        }
    }

    /// Has all connections look what there is to do.
    pub(crate) fn call_all(&self) {
        self.hub.call_all();
    }

    /// Who may do what.
    pub(crate) fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    /// Where that is kept, if it is.
    pub(crate) fn acl_file(&self) -> Option<&AclFile> {
        self.acl_file.as_ref()
    }
}

fn run_id() -> String {
    let mut random = [0; 20];
    // It tells runs apart for people and tools; the proxy does without it.
    let _ = random::fill(&mut random);
    hexadecimal(&random)
}

/// What a client told about itself, and what `CLIENT` tells about it.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    pub(crate) id: u64,
    /// The address it connected from.
    pub(crate) peer: String,
    /// The address it connected to.
    pub(crate) local: String,
    pub(crate) since: Instant,
    pub(crate) protocol: Protocol,
    pub(crate) name: Bytes,
    pub(crate) library: Bytes,
    pub(crate) library_version: Bytes,
    /// The user that it is.
    pub(crate) account: Arc<Account>,
    /// Whether it has authenticated, or did not need to when it came.
    pub(crate) is_known: bool,
    /// From where the command is called that is being run.
    pub(crate) context: Context,
}

impl Client {
    /// Whether it may ask for anything.
    pub(crate) fn is_known(&self, accounts: &Accounts) -> bool {
        self.is_known || accounts.default_account().needs_no_password()
    }
}

/// One client's connection.
pub(crate) struct RedisSession<R, W> {
    pub(crate) state: Arc<ServerContext>,
    /// With the database that the client has selected.
    pub(crate) keyspace: Keyspace,
    pub(crate) connection: Connection<R, W>,
    /// Replies that the client does not read yet; those that are queued come after them.
    backlog: Option<Backlog<W>>,
    /// What the replies take that are queued, if that is much.
    queued: MemoryClaim,
    pub(crate) client: Client,
    pub(crate) presence: Presence,
    /// What it has opened, if it is a smart client's.
    pub(crate) owned: ConnectionResources,
    pub(crate) transaction: Transaction,
    /// The front that speaks for the client, if one does.
    pub(crate) front: Option<Box<FrontLink>>,
    /// Whether the peer knows the pool's secret.
    pub(crate) proof: Proof,
    /// The number of [changes](Hub::changes) at which its permissions were last checked.
    pub(crate) checked_at: u64,
    /// How the command that is being run was answered.
    pub(crate) result: CommandResult,
    /// Bytes of values that went in and out with it.
    pub(crate) moved: u64,
    /// Whether it found a value, if it was to read one.
    pub(crate) hit: Option<bool>,
    /// Since when it is run.
    pub(crate) begun: Instant,
    /// How long it took until its answer was known.
    elapsed: Duration,
    /// What was not reported yet.
    answered: Vec<CommandRecord>,
}

/// What a connection does next.
pub(crate) enum Next {
    /// It runs a command, which may not have been received together with the one before.
    Command(Command, bool),
    /// It looks what there is to be sent besides replies.
    Messages,
    /// It ends.
    End,
}

impl<R, W> RedisSession<R, W> {
    /// Whether the client may ask for anything.
    pub(crate) fn is_known(&self) -> bool {
        self.client.is_known(&self.state.accounts)
    }
}

impl<R: Input, W: Output> RedisSession<R, W> {
    pub(crate) fn new(
        state: Arc<ServerContext>,
        connection: Connection<R, W>,
        peer: String,
        local: String,
        end: CancellationToken,
    ) -> Self {
        let account = state.accounts.default_account().clone();
        let client = Client {
            id: state.last_client.fetch_add(1, Ordering::Relaxed) + 1,
            peer,
            local,
            since: clock::now(),
            protocol: Protocol::default(),
            name: Bytes::new(),
            library: Bytes::new(),
            library_version: Bytes::new(),
            is_known: account.needs_no_password(),
            account,
            context: Context::default(),
        };
        let (hub, keyspace) = (state.hub.clone(), state.keyspace.clone());
        let addresses = (client.peer.clone(), client.local.clone());
        let entry = hub.clients.enter(client.id, addresses, client.since, end);
        entry.about().user = client.account.name().clone();
        let owned = keyspace.no_resources();
        Self {
            state,
            keyspace,
            connection,
            backlog: None,
            queued: MemoryClaim::default(),
            client,
            presence: Presence::new(hub, entry),
            owned,
            transaction: Transaction::default(),
            front: None,
            proof: Proof::default(),
            checked_at: 0,
            result: CommandResult::Ok,
            moved: 0,
            hit: None,
            begun: clock::now(),
            elapsed: Duration::ZERO,
            answered: Vec::new(),
        }
    }

    /// The same, once `adopt` has made other halves of the socket's.
    ///
    /// # Errors
    ///
    /// Those of `adopt`.
    pub(crate) fn adopted(
        self,
        adopt: impl FnOnce(R, W) -> io::Result<(R, W)>,
    ) -> io::Result<Self> {
        let connection = self.connection.map_socket(adopt)?;
        Ok(Self { connection, ..self })
    }

    /// Waits for what is to be done next. The session ends between two commands, when `draining`.
    pub(crate) async fn next(&mut self, draining: &CancellationToken) -> Result<Next, Error> {
        self.check_permissions();
        if self.presence.is_closing {
            return Ok(Next::End);
        }
        // What there was before a command comes before its reply.
        if let Some(command) = self.connection.ready() {
            self.take_messages();
            return Ok(Next::Command(command, false));
        }
        self.tell();
        Ok(match self.wait().await? {
            (Some(command), _) => {
                self.begun = clock::now();
                self.presence.client.note_active(self.begun);
                self.take_messages();
                Next::Command(command, true)
            }
            (None, true) if !draining.is_cancelled() => Next::Messages,
            (None, _) => Next::End,
        })
    }

    /// Waits for a command. Without one, whether others have called the session, which else ends.
    async fn wait(&mut self) -> Result<(Option<Command>, bool), Error> {
        let mut is_called = false;
        let command = loop {
            let (backlog, inbox) = (&self.backlog, &self.presence.client.inbox);
            let failed = async {
                match backlog {
                    Some(backlog) => backlog.failed().await,
                    None => pending().await,
                }
            };
            let called = async {
                match backlog {
                    Some(backlog) if inbox.has_some() && !backlog.is_through() => {
                        select(pin!(backlog.moved()), pin!(inbox.called())).await;
                    }
                    _ if inbox.has_some() => {}
                    _ => inbox.called().await,
                }
            };
            // Pinned first: each future that holds them would copy them, for each command.
            let (called, failed) = (pin!(called), pin!(failed));
            let stop = async {
                let ended = select(called, failed).await;
                is_called = matches!(ended, Either::Left(_));
            };
            match self.connection.next_command(stop).await {
                // It is being sent what it has asked for.
                Err(Error::Idle(_)) if self.is_sending() => {}
                // It waits for what others do.
                Err(Error::Idle(_)) if self.presence.listens() => {}
                // It may have a write open, and send its units over other connections.
                Err(Error::Idle(_)) if !self.owned.is_nothing() => {}
                next => break next?,
            }
        };
        Ok((command, is_called))
    }

    /// Returns whether a task is sending replies that the client is slow to read.
    pub(crate) fn is_sending(&self) -> bool {
        self.backlog.as_ref().is_some_and(Backlog::is_sending)
    }

    /// Returns whether the client would lose nothing by reconnecting, besides its handshake.
    pub(crate) fn is_stateless(&mut self) -> bool {
        self.front.is_none()
            && !self.is_behind()
            && !self.transaction.is_begun()
            && self.transaction.watched() == 0
            && !self.presence.expects_pushes()
            && self.presence.replies == ReplyMode::On
            && self.owned.is_nothing()
            && self.keyspace.database() == infinicache_cache::Database::default()
    }

    /// Whether the client has yet to be sent replies that it does not read.
    pub(crate) fn is_behind(&self) -> bool {
        self.backlog.is_some()
    }

    /// Sends replies if that is due; whether the client has taken them. If not, they stay queued.
    pub(crate) async fn sends_now(&mut self) -> Result<bool, Error> {
        self.mark_for_front();
        let are_taken = self.connection.flush_if_due(SEND_TIMEOUT).await?;
        if are_taken {
            self.queued = MemoryClaim::default();
        }
        Ok(are_taken)
    }

    /// Queues the marks that the client's front is due, if there is a front.
    fn mark_for_front(&mut self) {
        self.refresh_description();
        if let Some(front) = &mut self.front {
            front.mark(&mut self.connection, || self.keyspace.committed());
        }
    }

    /// Whether there is memory for a reply behind those that are queued.
    fn pays_for(&mut self, reply: usize) -> bool {
        let queued = self.connection.replies().remaining() + reply;
        let memory = &self.connection.limits().memory;
        queued <= QUEUED || self.queued.grow_to(memory, queued)
    }

    /// Queues some of what others have for the client, unless it has enough to read.
    fn take_messages(&mut self) {
        if !self.presence.client.inbox.has_some() {
            return;
        }
        // A message may have been published after the permission to receive it was revoked.
        self.check_permissions();
        if self.backlog.as_ref().is_none_or(Backlog::is_through) {
            let inbox = &self.presence.client.inbox;
            inbox.take_some(self.connection.replies(), self.presence.subscribes());
        }
    }

    /// Sends replies if that is due, or has them sent while other commands are run.
    pub(crate) async fn send_replies(&mut self) -> Result<(), Error> {
        self.take_messages();
        if self.is_behind() {
            self.mark_for_front();
        }
        if self.is_behind() && self.connection.is_reply_due() {
            self.hand_replies_over().await?;
        }
        if self.is_behind() || self.sends_now().await? {
            return Ok(());
        }
        self.send_on(None, Duration::ZERO).await
    }

    /// Sends all replies, or has them sent: what comes next may take long.
    pub(crate) async fn send_all_replies(&mut self) -> Result<(), Error> {
        if self.is_behind() {
            return self.hand_replies_over().await;
        }
        self.send_on(None, Duration::ZERO).await
    }

    /// Sends replies, or has them sent, if they are many.
    pub(crate) async fn send_large_replies(&mut self) -> Result<(), Error> {
        if self.connection.replies().remaining() < QUEUED {
            return Ok(());
        }
        self.send_replies().await
    }

    /// Answers a command with a large value, behind the replies that are queued.
    pub(crate) async fn send_value(
        &mut self,
        value: ToSend,
        record: CommandRecord,
    ) -> Result<(), Error> {
        if self.presence.replies != ReplyMode::On {
            self.answered(record.name);
            return Ok(());
        }
        if !self.pays_for(value.bytes()) {
            self.refuse(ErrorReply::REPLY_TOO_LONG);
            self.answered(record.name);
            return Ok(());
        }
        // What was before is to be seen in the metrics.
        self.tell();
        let begun = mem::replace(&mut self.begun, clock::now());
        self.elapsed = self.begun - begun;
        let mut value = PendingValue {
            value,
            record,
            begun,
        };
        self.hand_replies_over().await?;
        if let Some(backlog) = &self.backlog {
            value.value = value.value.kept();
            let Err(Item::Value(returned)) = backlog.push(Item::Value(value)).await else {
                return Ok(());
            };
            value = returned;
            self.catch_up().await?;
        }
        // It is the value of this moment, whatever is run before all of it is sent.
        value.value = value.value.begun(&self.keyspace).await;
        self.send_on(Some(value), SEND_TIMEOUT).await
    }

    /// Puts the replies that are queued behind those that the client does not read yet, if it has
    /// not read them by now.
    async fn hand_replies_over(&mut self) -> Result<(), Error> {
        let Some(backlog) = &self.backlog else {
            return Ok(());
        };
        let replies = Item::Replies(self.connection.replies().take_all());
        match backlog.push(replies).await {
            Err(Item::Replies(replies)) => {
                *self.connection.replies() = replies;
                self.catch_up().await?;
            }
            _ => self.queued = MemoryClaim::default(),
        }
        Ok(())
    }

    /// Sends all that is queued, and then a value; what takes longer than `timeout` is sent while
    /// other commands are run.
    async fn send_on(
        &mut self,
        value: Option<PendingValue>,
        timeout: Duration,
    ) -> Result<(), Error> {
        let Some(writer) = self.connection.take_writer() else {
            return Err(io::Error::from(io::ErrorKind::NotConnected).into());
        };
        let sender = ReplySender {
            writer,
            replies: self.connection.replies().take_all(),
        };
        let state = &self.state;
        let claim = mem::take(&mut self.queued);
        let (keyspace, observer) = (self.keyspace.clone(), state.observer.clone());
        let sending = Sending::new(keyspace, observer, sender, value, claim);
        let capacity = || state.observer.figures().capacity_bytes;
        match sending
            .finish(timeout, state.unread.clone(), capacity)
            .await
        {
            Ok(writer) => self.connection.restore_writer(writer?),
            Err(backlog) => self.backlog = Some(backlog),
        }
        Ok(())
    }

    /// Waits until the client has taken all replies but those that are queued still.
    ///
    /// # Errors
    ///
    /// When the connection cannot go on.
    pub(crate) async fn catch_up(&mut self) -> Result<(), Error> {
        if let Some(backlog) = self.backlog.take() {
            self.connection.restore_writer(backlog.sent().await?);
        }
        Ok(())
    }

    /// Another command is run from now on.
    pub(crate) fn forget_result(&mut self) {
        (self.result, self.moved, self.hit) = (CommandResult::Ok, 0, None);
    }

    /// A command has been answered. If others have been received with it, the next is run since now.
    pub(crate) fn answered(&mut self, name: &'static str) {
        let now = clock::now();
        let begun = mem::replace(&mut self.begun, now);
        self.elapsed = now - begun;
        self.answered.push(CommandRecord {
            name,
            result: self.result,
            hit: self.hit,
            bytes: self.moved,
            elapsed: self.elapsed,
        });
        if self.answered.len() == TOLD_AT_ONCE {
            self.tell();
        }
    }

    /// Notes the command that was answered last, if it took long. Of its `count` arguments these are
    /// here.
    pub(crate) fn note(&self, spec: &Spec, args: &[Bytes], count: usize) {
        self.note_run(spec, args, count, self.elapsed);
    }

    /// The same of one that was run, and took so long.
    pub(crate) fn note_run(&self, spec: &Spec, args: &[Bytes], count: usize, elapsed: Duration) {
        let sender = Sender {
            peer: &self.client.peer,
            name: &self.client.name,
        };
        self.state.slow_log.ran(args, count, elapsed, sender);
        self.state.latency.ran(spec, elapsed);
    }

    /// Reports the commands that were answered to the observer.
    pub(crate) fn tell(&mut self) {
        if !self.answered.is_empty() {
            self.state.observer.commands(&self.answered);
            self.answered.clear();
        }
    }

    /// Others see what the client has told of itself, and what it has begun.
    pub(crate) fn introduce(&self) {
        let mut about = self.presence.client.about();
        about.name.clone_from(&self.client.name);
        about.library.clone_from(&self.client.library);
        let version = &self.client.library_version;
        about.library_version.clone_from(version);
        about.user = self.client.account.name().clone();
        about.protocol = self.client.protocol;
        about.database = self.keyspace.database();
        about.queued = self.transaction.queued();
        about.watched = self.transaction.watched();
    }

    /// Queues the answer to the command that is being run, unless the client wants none.
    pub(crate) fn answer(&mut self, answer: Result<Reply, ErrorReply>) {
        let is_push = matches!(answer, Ok(Reply::Pushes(_)));
        if answer.is_ok() && !is_push && self.presence.replies != ReplyMode::On {
            return;
        }
        let reply = match answer {
            Ok(reply) if !self.pays_for(reply.bytes()) => Err(ErrorReply::REPLY_TOO_LONG),
            answer => answer,
        };
        let replies = self.connection.replies();
        match reply {
            Ok(Reply::Pushes(pushes)) => pushes.iter().for_each(|push| replies.push(push)),
            // Of a script, which made it itself.
            Ok(Reply::Frame(BytesFrame::Error(text))) => {
                self.refuse(ErrorReply::quoting(text.as_bytes()));
            }
            Ok(Reply::Frame(frame)) => replies.frame(&frame),
            Ok(Reply::Map(frame)) => replies.map(&frame),
            Ok(Reply::Maps(maps)) => {
                replies.begin_array(maps.len());
                maps.iter().for_each(|map| replies.map(map));
            }
            Ok(Reply::Elements(count)) => replies.begin_array(count),
            Ok(Reply::NoArray) => replies.null_array(),
            Err(refused) => self.refuse(refused),
        }
    }

    /// Monitors are shown a command that was run.
    pub(crate) fn show(&self, args: &[Bytes]) {
        self.presence.show(&SeenCommand {
            database: self.keyspace.database(),
            from: &self.client.peer,
            args,
        });
    }

    /// Queues an error reply.
    pub(crate) fn refuse(&mut self, refused: impl Into<ErrorReply>) {
        let refused = refused.into();
        self.result = CommandResult::Error;
        self.state
            .observer
            .statistics()
            .count_error(refused.as_bytes());
        if self.presence.replies == ReplyMode::On {
            self.connection.replies().error(refused.as_bytes());
        }
    }
}
