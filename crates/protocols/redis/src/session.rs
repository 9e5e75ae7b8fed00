//! The state of one client's connection.

mod accounting;
pub(crate) mod backlog;
mod context;
mod output;
pub(crate) mod presence;
pub(crate) mod reply;
pub(crate) mod revocation;
pub(crate) mod send;
pub(crate) mod unread;

use std::{
    future::pending,
    io,
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::future::{Either, select};
use infinicache_cache::{ConnectionResources, Keyspace};
use infinicache_connection::{Connection, Error, Input, Output};
use infinicache_host::clock;
use infinicache_resp::{Command, MemoryClaim, Protocol};
use tokio_util::sync::CancellationToken;

pub(crate) use self::context::ServerContext;
use self::{
    backlog::Backlog,
    presence::{Presence, ReplyMode},
};
use crate::{
    acl::{
        accounts::{Account, Accounts},
        denials::Context,
    },
    commands::transaction::state::Transaction,
    forwarded::{link::FrontLink, peer::Proof},
    notify::monitors::MonitoredCommand,
    stats::record::{CommandRecord, CommandResult},
};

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
        self.client.is_known(self.state.accounts())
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
        let account = state.accounts().default_account().clone();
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
        let entry = hub
            .clients
            .register(client.id, addresses, client.since, end);
        entry.attributes().user = client.account.name().clone();
        let owned = keyspace.new_resources();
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
                self.presence.client.record_activity(self.begun);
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
                    Some(backlog) if inbox.has_messages() && !backlog.is_through() => {
                        select(pin!(backlog.moved()), pin!(inbox.woken())).await;
                    }
                    _ if inbox.has_messages() => {}
                    _ => inbox.woken().await,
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
                Err(Error::Idle(_)) if !self.owned.is_empty() => {}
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
            && self.owned.is_empty()
            && self.keyspace.database() == infinicache_cache::Database::default()
    }

    /// Whether the client has yet to be sent replies that it does not read.
    pub(crate) fn is_behind(&self) -> bool {
        self.backlog.is_some()
    }

    /// Others see what the client has told of itself, and what it has begun.
    pub(crate) fn introduce(&self) {
        let mut about = self.presence.client.attributes();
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

    /// Monitors are shown a command that was run.
    pub(crate) fn show(&self, args: &[Bytes]) {
        self.presence.show(&MonitoredCommand {
            database: self.keyspace.database(),
            from: &self.client.peer,
            args,
        });
    }
}
