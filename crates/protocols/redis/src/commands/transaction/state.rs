//! Tracks the transaction state of a connection.

use std::borrow::Cow;

use bytes::Bytes;
use infinicache_cache::Database;

use super::{queue::CommandQueue, watched::WatchedKeys};
use crate::{acl::denials::Context, table::spec::Spec};

/// The state that `MULTI` and `WATCH` create on a connection.
#[derive(Default)]
pub(crate) struct Transaction {
    /// The commands waiting for `EXEC`; `None` outside `MULTI`.
    pub(super) queue: Option<CommandQueue>,
    pub(super) watched: WatchedKeys,
}

impl Transaction {
    /// Returns whether the connection is inside `MULTI`.
    pub(crate) fn is_begun(&self) -> bool {
        self.queue.is_some()
    }

    /// Returns whether a command was rejected while queuing. The queue is empty in that case.
    pub(crate) fn is_refused(&self) -> bool {
        self.queue.as_ref().is_some_and(|queue| queue.is_refused)
    }

    /// Returns the context in which commands are currently called.
    pub(crate) fn context(&self) -> Context {
        if self.is_begun() {
            Context::Transaction
        } else {
            Context::Connection
        }
    }

    /// Returns the number of queued commands, or `None` outside `MULTI`.
    pub(crate) fn queued(&self) -> Option<usize> {
        self.queue.as_ref().map(|queue| queue.commands.len())
    }

    /// Returns the number of watched keys.
    pub(crate) fn watched(&self) -> usize {
        self.watched.len()
    }

    /// Returns whether any queued command has effects that other clients can observe.
    pub(crate) fn has_visible_effects(&self) -> bool {
        let mut queued = self.queue.iter().flat_map(|queue| &queue.commands);
        queued.any(|queued| queued.spec.has_visible_effects())
    }

    /// Returns the queued commands and their arguments, without uploaded values.
    pub(crate) fn calls(&self) -> impl Iterator<Item = (&Spec, Cow<'_, [Bytes]>)> {
        let queued = self.queue.iter().flat_map(|queue| &queue.commands);
        queued.map(|queued| (queued.spec, queued.call()))
    }

    /// Returns the stamps that let another proxy resume the watches; see [`WatchedKeys::stamps`].
    pub(crate) fn stamps(&self, here: Database) -> Option<Vec<(&Bytes, String)>> {
        self.watched.stamps(here)
    }

    /// Resumes a watch that another proxy began at `stamp`.
    pub(crate) fn continue_from(&mut self, place: &(Database, Bytes), stamp: &[u8]) {
        self.watched.continue_from(place, stamp);
    }

    /// Records that changes to the watched keys may have been missed, so `EXEC` will abort.
    pub(crate) fn mark_missed(&mut self) {
        self.watched.is_missed = true;
    }

    /// Records that a command was rejected while queuing, so `EXEC` will fail.
    pub(crate) fn refuse(&mut self) {
        if let Some(queue) = &mut self.queue {
            queue.refuse();
        }
    }
}
