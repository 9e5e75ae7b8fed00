//! What connections have to do with each other.
//!
//! What one has for another waits in the other's inbox, which is bounded, until that can send it:
//!
//! ```text
//! PUBLISH     ─▶ channels     ─┐
//! a key       ─▶ tracked keys ─┼─▶ inbox of a client ─▶ its connection
//!             ─▶ key events   ─┤
//! any command ─▶ monitors     ─┘
//! ```

pub(super) mod channels;
pub(super) mod clients;
pub(super) mod inbox;
pub(super) mod key_events;
pub(super) mod message;
pub(super) mod monitors;
pub(super) mod pause;
mod tracked_keys;
pub(super) mod tracking;

use std::sync::{
    Arc,
    atomic::{
        AtomicU64,
        Ordering::{Acquire, Release},
    },
};

use self::{
    channels::Channels, clients::ClientRegistry, key_events::KeyEvents, monitors::Monitors,
    pause::Pause, tracked_keys::TrackedKeys,
};
use crate::metadata::key_changes::KeyChanges;

/// What connections have to do with each other.
pub(super) struct Hub {
    pub(super) clients: Arc<ClientRegistry>,
    pub(super) channels: Arc<Channels>,
    pub(super) key_events: Arc<KeyEvents>,
    pub(super) tracked_keys: Arc<TrackedKeys>,
    pub(super) monitors: Monitors,
    pub(super) pause: Pause,
    /// Counts changes of users, settings and loaded scripts.
    changes: AtomicU64,
}

impl Hub {
    /// The hub tells clients of these changes of keys.
    pub(super) fn new(key_changes: KeyChanges) -> Self {
        let clients = Arc::<ClientRegistry>::default();
        let channels = Arc::<Channels>::default();
        Self {
            key_events: KeyEvents::new(key_changes.clone(), channels.clone(), clients.clone()),
            channels,
            tracked_keys: TrackedKeys::new(key_changes, clients.clone()),
            clients,
            monitors: Monitors::default(),
            pause: Pause::default(),
            changes: AtomicU64::new(0),
        }
    }

    /// Wakes every connection.
    pub(super) fn call_all(&self) {
        for client in self.clients.all() {
            client.inbox.call();
        }
    }

    /// Makes every session check itself against the current users, settings and scripts.
    pub(super) fn announce_change(&self) {
        self.changes.fetch_add(1, Release);
        self.call_all();
    }

    /// Returns how many changes have been announced.
    pub(super) fn changes(&self) -> u64 {
        self.changes.load(Acquire)
    }

    /// Whether each command is to be looked at before it is run.
    pub(super) fn minds_commands(&self) -> bool {
        self.monitors.are_some() || self.pause.is_on() || self.key_events.are_wanted()
    }
}
