//! Queues commands until `EXEC`.

use std::{borrow::Cow, iter};

use bytes::Bytes;
use infinicache_cache::{Database, Keyspace};
use infinicache_connection::{Connection, Error, Input, Output};
use infinicache_resp::{ClientMemory, Command, ITEM_COST, MemoryClaim};

use crate::{
    arguments,
    commands::strings::{mset, mset::ReceivedMSet, set, set::ReceivedSet},
    dispatch::{large_keys, named_keys::named_keys},
    error_reply::ErrorReply,
    table::spec::{Spec, ValueVerb, Verb},
};

/// The queue size in bytes from which further values are uploaded instead of buffered.
const UPLOAD_THRESHOLD: usize = 1 << 20;

/// The size of the smallest value that is uploaded once the queue reaches that threshold.
const MIN_UPLOAD_BYTES: usize = 4 << 10;

/// The memory that an uploaded value uses in this process, in bytes.
const UPLOAD_COST: usize = 4 << 10;

/// The commands waiting for `EXEC`.
#[derive(Default)]
pub(super) struct CommandQueue {
    pub(super) commands: Vec<Queued>,
    /// The memory used by `commands`, in bytes.
    bytes: usize,
    claim: MemoryClaim,
    /// True if a command was rejected while queuing, so `EXEC` will fail.
    pub(super) is_refused: bool,
}

/// A command that waits for `EXEC`.
pub(super) struct Queued {
    pub(super) spec: &'static Spec,
    pub(super) arguments: QueuedArguments,
}

pub(super) enum QueuedArguments {
    Held(Vec<Bytes>),
    /// An uploaded but uncommitted value.
    Set(Box<ReceivedSet>),
    MSet(ReceivedMSet),
}

impl QueuedArguments {
    /// Returns the memory used in this process, in bytes.
    fn cost(&self) -> usize {
        match self {
            Self::Held(args) => args.iter().map(|arg| ITEM_COST + arg.len()).sum(),
            Self::Set(received) => UPLOAD_COST + received.buffered_bytes(),
            Self::MSet(received) => received.keys().map(|key| UPLOAD_COST + key.len()).sum(),
        }
    }

    /// Returns the arguments to show to `MONITOR` clients.
    pub(super) fn for_monitors(&self, spec: &Spec) -> Vec<Bytes> {
        let name = Bytes::from(spec.name);
        match self {
            Self::Held(args) => args.clone(),
            Self::Set(received) => vec![name, received.key.clone()],
            Self::MSet(received) => iter::once(name).chain(received.keys().cloned()).collect(),
        }
    }
}

impl Queued {
    /// Returns the command's arguments, without uploaded values.
    pub(super) fn call(&self) -> Cow<'_, [Bytes]> {
        let name = self.spec.name;
        match &self.arguments {
            QueuedArguments::Held(args) => args.into(),
            QueuedArguments::Set(received) => received.call(name).into(),
            QueuedArguments::MSet(received) => received.call(name).into(),
        }
    }

    /// Appends the command's keys in `database` to `keys`. A `SELECT` updates `database`.
    pub(super) fn keys(&self, database: &mut Database, keys: &mut Vec<(Database, Bytes)>) {
        let here = *database;
        let mut name = |key: &Bytes| keys.push((here, key.clone()));
        let args = match &self.arguments {
            QueuedArguments::Held(args) => args,
            QueuedArguments::Set(received) => return name(&received.key),
            QueuedArguments::MSet(received) => return received.keys().for_each(name),
        };
        keys.extend(named_keys(self.spec, args, here));
        if self.spec.verb == Verb::Select {
            *database = arguments::database(&args[1]).unwrap_or(here);
        }
    }
}

impl CommandQueue {
    /// Receives a command, or returns `None` if `EXEC` will fail anyway. The inner error is the
    /// reply to send.
    ///
    /// # Errors
    ///
    /// Fails if the connection is no longer usable.
    pub(super) async fn receive<R: Input, W: Output>(
        &mut self,
        keyspace: &Keyspace,
        connection: &mut Connection<R, W>,
        spec: &'static Spec,
        command: Command,
    ) -> Result<Result<Option<Queued>, ErrorReply>, Error> {
        let is_forbidden = matches!(spec.verb, Verb::Smart(_)) || spec.flags.contains(&"no_multi");
        if self.is_refused || is_forbidden {
            if command.large.is_some() {
                connection.discard_rest().await?;
            }
            let refused = ErrorReply::text("ERR Command not allowed inside a transaction");
            return Ok(if is_forbidden { Err(refused) } else { Ok(None) });
        }
        let command = match large_keys::take(connection, spec.keys, command).await? {
            Ok(command) => command,
            Err(refused) => return Ok(Err(refused)),
        };
        let arguments = match (spec.verb, command.large) {
            (Verb::Values(ValueVerb::Set(form)), _) if set::is_value_large(form, &command) => {
                let received = set::receive(keyspace, connection, spec.name, form, command).await?;
                received.map(|received| QueuedArguments::Set(Box::new(received)))
            }
            (Verb::Values(ValueVerb::MSet(form)), Some(_)) => {
                let received = mset::receive(keyspace, connection, spec.name, form, command);
                received.await?.map(QueuedArguments::MSet)
            }
            _ => match connection.read_all_arguments(command).await? {
                Some(args) => {
                    buffer_or_upload(keyspace, spec, args, self.bytes >= UPLOAD_THRESHOLD).await
                }
                None => Err(ErrorReply::ARGUMENTS_TOO_LONG),
            },
        };
        Ok(arguments.map(|arguments| Some(Queued { spec, arguments })))
    }

    /// Queues a command if there is memory for it.
    pub(super) fn push(&mut self, queued: Queued, memory: &ClientMemory) -> Result<(), ErrorReply> {
        self.bytes += queued.arguments.cost() + 2 * size_of::<Queued>();
        if !self.claim.grow_to(memory, self.bytes) {
            return Err(ErrorReply::ARGUMENTS_TOO_LONG);
        }
        self.commands.push(queued);
        Ok(())
    }

    /// Marks the transaction as failed and drops the queued commands.
    pub(super) fn refuse(&mut self) {
        *self = Self {
            is_refused: true,
            ..Self::default()
        };
    }
}

/// Buffers the arguments until `EXEC`, or uploads a `SET` value if the queue is already large.
async fn buffer_or_upload(
    keyspace: &Keyspace,
    spec: &Spec,
    args: Vec<Bytes>,
    is_queue_large: bool,
) -> Result<QueuedArguments, ErrorReply> {
    if is_queue_large
        && let Verb::Values(ValueVerb::Set(form)) = spec.verb
        && let Ok(set) = set::parse(spec.name, form, &args, keyspace.now())
        && set.length() >= MIN_UPLOAD_BYTES
    {
        let received = set.send(keyspace).await?;
        return Ok(QueuedArguments::Set(Box::new(received)));
    }
    Ok(QueuedArguments::Held(args))
}
