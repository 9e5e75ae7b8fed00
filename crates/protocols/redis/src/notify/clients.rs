//! All clients that are connected: what others may know of each, and do to it.
//!
//! A connection notes what it does in a few numbers, which `CLIENT LIST` reads.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Instant,
};

use bytes::Bytes;
use infinicache_cache::{Database, Prefix};
use infinicache_resp::Protocol;
use parking_lot::{Mutex, MutexGuard};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::{
    inbox::Inbox,
    message::{Message, MessageMemory, SharedBytes},
    tracking::Tracking,
};

/// Bytes that the messages of all clients may take.
const MOST_MESSAGES: u64 = 128 << 20;

/// All clients that are connected.
#[derive(Debug, Default)]
pub(crate) struct ClientRegistry {
    entries: Mutex<BTreeMap<u64, Arc<ClientEntry>>>,
    memory: MessageMemory,
}

/// What others know of a client.
#[derive(Debug)]
pub(crate) struct ClientEntry {
    pub(crate) id: u64,
    /// The address it connected to.
    pub(crate) local: String,
    pub(crate) since: Instant,
    about: Mutex<About>,
    /// Milliseconds from `since` to its last command.
    active_at: AtomicU64,
    /// The place of its last command in the table, from 1 on.
    pub(crate) last_command: AtomicUsize,
    /// Of channels, patterns and shard channels.
    pub(crate) subscriptions: [AtomicUsize; 3],
    pub(crate) is_monitor: AtomicBool,
    /// The client that is to be told of keys instead is gone.
    pub(crate) is_redirect_broken: AtomicBool,
    pub(crate) inbox: Inbox,
    /// Its connection is to be closed.
    end: CancellationToken,
}

/// What a client has told of itself, and asked for.
#[derive(Clone, Debug, Default)]
pub(crate) struct About {
    /// The address it connected from: here, or to its front.
    pub(crate) peer: String,
    pub(crate) name: Bytes,
    pub(crate) library: Bytes,
    pub(crate) library_version: Bytes,
    /// The user that it is.
    pub(crate) user: Bytes,
    /// What all that it names is behind.
    pub(crate) prefix: Prefix,
    pub(crate) protocol: Protocol,
    pub(crate) database: Database,
    /// Commands that wait for `EXEC`, after `MULTI`.
    pub(crate) queued: Option<usize>,
    /// How many keys it watches.
    pub(crate) watched: usize,
    /// The second word of its last command that had two.
    pub(crate) subcommand: String,
    pub(crate) tracking: Option<Arc<Tracking>>,
    /// It asked not to be closed for want of memory, and for its reads not to count as use.
    pub(crate) no_evict: bool,
    pub(crate) no_touch: bool,
}

impl ClientRegistry {
    /// Enters a client, whose connection closes when `end` is cancelled.
    pub(crate) fn enter(
        &self,
        id: u64,
        (peer, local): (String, String),
        since: Instant,
        end: CancellationToken,
    ) -> Arc<ClientEntry> {
        let entry = Arc::new(ClientEntry {
            id,
            local,
            since,
            about: Mutex::new(About {
                peer,
                ..About::default()
            }),
            active_at: AtomicU64::new(0),
            last_command: AtomicUsize::new(0),
            subscriptions: Default::default(),
            is_monitor: AtomicBool::new(false),
            is_redirect_broken: AtomicBool::new(false),
            inbox: Inbox::new(self.memory.clone()),
            end,
        });
        self.entries().insert(id, entry.clone());
        entry
    }

    pub(crate) fn leave(&self, client: u64) {
        let left = self.entries().remove(&client);
        if let Some(entry) = left {
            entry.inbox.close();
        }
    }

    pub(crate) fn get(&self, client: u64) -> Option<Arc<ClientEntry>> {
        self.entries().get(&client).cloned()
    }

    /// One that may be told what one with this prefix sees.
    pub(crate) fn confidant(&self, client: u64, prefix: &Prefix) -> Option<Arc<ClientEntry>> {
        let is_one = |it: &Arc<ClientEntry>| prefix.is_empty() || it.about().prefix == *prefix;
        self.get(client).filter(is_one)
    }

    /// All of them, in the order in which they have come.
    pub(crate) fn all(&self) -> Vec<Arc<ClientEntry>> {
        self.entries().values().cloned().collect()
    }

    /// Bytes of a message that is to go to any number of clients. If all messages take too much,
    /// those go for whom most is waiting, as `maxmemory-clients` has it.
    pub(crate) fn share(&self, bytes: Bytes) -> SharedBytes {
        while self.memory.taken() > MOST_MESSAGES {
            let all = self.all().into_iter();
            let waiting = all.map(|entry| (entry.inbox.bytes(), entry));
            match waiting.max_by_key(|(bytes, _)| *bytes) {
                Some((1.., slowest)) => slowest.close("messages of all clients take too much"),
                _ => break,
            }
        }
        self.memory.share(bytes)
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<ClientEntry>>> {
        self.entries.lock()
    }
}

impl ClientEntry {
    /// Has the client sent a message, unless it has left too many unread: then it is let go.
    pub(crate) fn send(&self, message: Message) {
        if !self.inbox.put(message) {
            self.close("it does not read its messages");
        }
    }

    /// Closes the connection, whatever it is doing.
    pub(crate) fn close(&self, why: &'static str) {
        debug!(client = self.id, why, "connection closed");
        self.inbox.close();
        self.end.cancel();
    }

    /// It sends a command.
    pub(crate) fn note_active(&self, now: Instant) {
        let at = (now - self.since).as_millis() as u64;
        self.active_at.store(at, Relaxed);
    }

    /// Seconds since it was connected, and since its last command.
    pub(crate) fn ages(&self, now: Instant) -> (u64, u64) {
        let age = (now - self.since).as_millis() as u64;
        let idle = age.saturating_sub(self.active_at.load(Relaxed));
        (age / 1000, idle / 1000)
    }

    pub(crate) fn about(&self) -> MutexGuard<'_, About> {
        self.about.lock()
    }

    /// Whether it has named keys or channels that are still of concern.
    pub(crate) fn has_names(&self) -> bool {
        let about = self.about();
        let has_keys = about.queued.is_some() || about.watched > 0 || about.tracking.is_some();
        drop(about);
        has_keys || self.subscribes()
    }

    /// Whether it has subscribed to anything.
    pub(crate) fn subscribes(&self) -> bool {
        let mut counts = self.subscriptions.iter();
        counts.any(|count| count.load(Relaxed) > 0)
    }
}

#[cfg(test)]
pub(super) mod fixture {
    use infinicache_host::clock;

    use super::*;

    /// Enters a client.
    pub(crate) fn client(clients: &ClientRegistry, id: u64) -> Arc<ClientEntry> {
        let addresses = (format!("peer:{id}"), "local:1".to_owned());
        clients.enter(id, addresses, clock::now(), CancellationToken::new())
    }
}

#[cfg(test)]
mod tests {
    use super::{fixture::client, *};

    #[test]
    fn when_all_messages_take_too_much_those_go_who_read_least() {
        let clients = ClientRegistry::default();
        let all: Vec<_> = (1..=10).map(|id| client(&clients, id)).collect();
        // Each of them has messages of its own, and the last one most.
        for _ in 0..14 {
            for entry in all.iter().chain([&all[9]]) {
                let message = clients.share(Bytes::from_static(&[0; 1 << 20]));
                entry.send(Message::Line(message));
            }
        }
        assert!(clients.memory.taken() <= MOST_MESSAGES + (2 << 20));
        let ended: Vec<_> = all.iter().map(|entry| entry.end.is_cancelled()).collect();
        assert!(ended[9] && ended.iter().filter(|it| **it).count() < 5);
    }
}
