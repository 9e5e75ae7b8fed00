//! Communication between connections: Pub/Sub, client-side caching, keyspace notifications,
//! `MONITOR` and `CLIENT PAUSE`.
//!
//! A message for a client waits in that client's bounded inbox until its connection can send it:
//!
//! ```text
//! PUBLISH      ─▶ channels     ─┐
//! a key change ─▶ tracked keys ─┼─▶ client's inbox ─▶ its connection
//!              ─▶ key events   ─┤
//! any command  ─▶ monitors     ─┘
//! ```

pub(crate) mod channels;
pub(crate) mod clients;
pub(crate) mod inbox;
pub(crate) mod key_events;
pub(crate) mod message;
pub(crate) mod monitors;
pub(crate) mod pause;
mod tracked_keys;
pub(crate) mod tracking;

use std::sync::{
    Arc,
    atomic::{
        AtomicU64,
        Ordering::{Acquire, Release},
    },
};

use infinicache_cache::{KeyLeases, key_changes::KeyChanges};

use self::{
    channels::Channels, clients::ClientRegistry, key_events::KeyEvents, monitors::Monitors,
    pause::Pause, tracked_keys::TrackedKeys,
};

/// The shared state through which connections notify and control each other.
pub(crate) struct Hub {
    pub(crate) clients: Arc<ClientRegistry>,
    pub(crate) channels: Arc<Channels>,
    pub(crate) key_events: Arc<KeyEvents>,
    pub(crate) tracked_keys: Arc<TrackedKeys>,
    pub(crate) monitors: Monitors,
    pub(crate) pause: Pause,
    key_leases: KeyLeases,
    /// Number of changes to users, settings and loaded scripts.
    changes: AtomicU64,
}

impl Hub {
    /// Creates a hub that notifies clients of the changes reported by `key_changes`.
    pub(crate) fn new(key_changes: KeyChanges, key_leases: KeyLeases) -> Self {
        let clients = Arc::<ClientRegistry>::default();
        let channels = Arc::<Channels>::default();
        Self {
            key_events: KeyEvents::new(key_changes.clone(), channels.clone(), clients.clone()),
            channels,
            tracked_keys: TrackedKeys::new(key_changes, clients.clone()),
            clients,
            monitors: Monitors::default(),
            pause: Pause::default(),
            key_leases,
            changes: AtomicU64::new(0),
        }
    }

    /// Wakes every connection.
    pub(crate) fn wake_connections(&self) {
        for client in self.clients.all() {
            client.inbox.wake();
        }
    }

    /// Makes every session check itself against the current users, settings and scripts.
    pub(crate) fn announce_change(&self) {
        self.changes.fetch_add(1, Release);
        // A front's lease stands for a permission that the leader has checked.
        self.key_leases.begin_revoke_all();
        self.wake_connections();
    }

    /// Returns how many changes have been announced.
    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Acquire)
    }

    /// Returns whether monitors, a pause or keyspace notifications need to see each command, which
    /// rules out the fast path.
    pub(crate) fn intercepts_commands(&self) -> bool {
        self.monitors.is_active() || self.pause.is_on() || self.key_events.is_enabled()
    }
}
