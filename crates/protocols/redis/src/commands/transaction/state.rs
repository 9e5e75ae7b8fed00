//! What a connection has begun with `MULTI` and `WATCH`.

use std::borrow::Cow;

use bytes::Bytes;
use infinicache_cache::Database;

use super::{queue::CommandQueue, watched::WatchedKeys};
use crate::{acl::denials::Context, table::spec::Spec};

/// What a connection has begun with `MULTI` and `WATCH`.
#[derive(Default)]
pub(crate) struct Transaction {
    /// Those that wait for `EXEC`, after `MULTI`.
    pub(super) queue: Option<CommandQueue>,
    pub(super) watched: WatchedKeys,
}

impl Transaction {
    /// Whether commands are queued.
    pub(crate) fn is_begun(&self) -> bool {
        self.queue.is_some()
    }

    /// Whether a command was refused that should be among them: the queue is empty then.
    pub(crate) fn is_refused(&self) -> bool {
        self.queue.as_ref().is_some_and(|queue| queue.is_refused)
    }

    /// From where commands are called now.
    pub(crate) fn context(&self) -> Context {
        if self.is_begun() {
            Context::Transaction
        } else {
            Context::Connection
        }
    }

    /// How many commands are queued, if any may be.
    pub(crate) fn queued(&self) -> Option<usize> {
        self.queue.as_ref().map(|queue| queue.commands.len())
    }

    /// How many keys are watched.
    pub(crate) fn watched(&self) -> usize {
        self.watched.len()
    }

    /// Whether others may see what the queued commands do.
    pub(crate) fn changes_others(&self) -> bool {
        let mut queued = self.queue.iter().flat_map(|queue| &queue.commands);
        queued.any(|queued| queued.spec.has_visible_effects())
    }

    /// What the queued commands call, but for values that the store has received.
    pub(crate) fn calls(&self) -> impl Iterator<Item = (&Spec, Cow<'_, [Bytes]>)> {
        let queued = self.queue.iter().flat_map(|queue| &queue.commands);
        queued.map(|queued| (queued.spec, queued.call()))
    }

    /// What lets another proxy go on watching: see [`WatchedKeys::stamps`].
    pub(crate) fn stamps(&self, here: Database) -> Option<Vec<(&Bytes, String)>> {
        self.watched.stamps(here)
    }

    /// Another proxy has watched a key since this stamp.
    pub(crate) fn continue_from(&mut self, place: &(Database, Bytes), stamp: &[u8]) {
        self.watched.continue_from(place, stamp);
    }

    /// For a while, no proxy has looked whether the watched keys changed.
    pub(crate) fn miss(&mut self) {
        self.watched.is_missed = true;
    }

    /// A command is refused before it is queued: so is `EXEC`.
    pub(crate) fn refuse(&mut self) {
        if let Some(queue) = &mut self.queue {
            queue.refuse();
        }
    }
}
