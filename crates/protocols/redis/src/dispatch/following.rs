//! Takes the pipelined commands that can run concurrently with the one before them.
//!
//! Only bytes that have already arrived are read, so no reply waits for the client to send more.

use bytes::Bytes;
use infinicache_cache::Keyspace;
use infinicache_connection::{Connection, Input, Output};
use infinicache_resp::{Command, MemoryClaim};

use super::{
    admission,
    batch::{Batch, is_on_keys, verb},
};
use crate::{
    commands::strings::set,
    session::{Client, RedisSession, ServerContext, presence::Presence},
    table,
    table::spec::{Spec, ValueVerb, arity_allows},
};

/// Maximum length in bytes of a value that is buffered to join a batch. A longer one gains more
/// from being streamed than from sharing a round trip.
const MAX_VALUE_BYTES: u64 = 512 << 10;

/// The bytes after which a batch stops reading: 16 values of 256 KiB. All batches together use only
/// the [spare](MemoryClaim::grow_if_spare) client memory, however many clients there are.
const MAX_READ_BYTES: usize = 4 << 20;

/// A pipelined command that joins a batch.
pub(super) type Received = (&'static Spec, ValueVerb, Command);

/// The parts of a session that decide which commands join a batch.
pub(super) struct Following<'a, R, W> {
    pub(super) connection: &'a mut Connection<R, W>,
    pub(super) state: &'a ServerContext,
    pub(super) client: &'a Client,
    pub(super) keyspace: &'a Keyspace,
    pub(super) presence: &'a Presence,
    /// True if a front sends the commands. It sends large values to the nodes itself.
    is_forwarded: bool,
}

impl<'a, R: Input, W: Output> Following<'a, R, W> {
    pub(super) fn of(session: &'a mut RedisSession<R, W>) -> Self {
        Self {
            connection: &mut session.connection,
            state: &session.state,
            client: &session.client,
            keyspace: &session.keyspace,
            presence: &session.presence,
            is_forwarded: session.front.is_some(),
        }
    }

    /// Returns whether commands may join that arrived after the first one was admitted. The lease
    /// must be checked after a read has arrived, or it could miss a write of a newer leader.
    pub(super) fn admits_new_arrivals(&self) -> bool {
        !self.is_forwarded
            && self.presence.is_plain()
            && self.keyspace.check_open().is_ok()
            && !self.state.observer.is_out_of_memory()
    }

    /// Takes the commands that can run concurrently with the command `args` and each other. Returns
    /// them with the claim for the bytes that it has read.
    pub(super) async fn take(
        &mut self,
        spec: &Spec,
        args: &[Bytes],
    ) -> (Vec<Received>, MemoryClaim) {
        let mut others = Vec::new();
        let mut batch = Batch::default();
        batch.try_add(spec, args);
        let mut claim = MemoryClaim::default();
        let mut read_bytes = 0;
        let mut may_read = !self.is_forwarded;
        loop {
            let Some(command) = self.connection.ready() else {
                if !may_read {
                    break;
                }
                let count = self.connection.read_arrived().await;
                if count == 0 || !self.admits_new_arrivals() {
                    break;
                }
                read_bytes += count;
                may_read = read_bytes < MAX_READ_BYTES
                    && claim.grow_if_spare(&self.connection.limits().memory, read_bytes);
                continue;
            };
            match self.admit(&command) {
                Some((spec, verb))
                    if is_on_keys(spec, &command) && batch.try_add(spec, &command.args) =>
                {
                    others.push((spec, verb, command));
                }
                Some((_, ValueVerb::Set(form)))
                    if may_read
                        && set::is_value_next(form, &command)
                        && command.large.is_some_and(|size| size <= MAX_VALUE_BYTES) =>
                {
                    // It is admitted again, with its options, once it is complete.
                    if !self.connection.put_back_to_buffer(command) {
                        break;
                    }
                }
                _ => {
                    self.connection.put_back(command);
                    break;
                }
            }
        }
        (others, claim)
    }

    /// Looks up a command that needs only the keyspace, if the client may run it.
    fn admit(&self, command: &Command) -> Option<(&'static Spec, ValueVerb)> {
        let spec = table::find(command.args.first()?)?;
        let verb = verb(spec)?;
        let is_admitted = arity_allows(spec.arity, command.count)
            && admission::admit(self.state, self.client, spec, &command.args).is_ok();
        is_admitted.then_some((spec, verb))
    }
}
