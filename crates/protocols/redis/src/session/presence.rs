//! What a connection is to others, and what it wants to hear of them.
//!
//! All of it ends with the connection.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bytes::Bytes;
use infinicache_cache::{Prefix, key_changes::Author};
use infinicache_resp::Protocol;

use crate::{
    arguments::excerpt,
    error_reply::ErrorReply,
    notify::{Hub, clients::ClientEntry, monitors::MonitoredCommand, tracking::Tracking},
    table,
    table::spec::{PubSubVerb, Spec, Topic, Verb},
};

/// Channels, patterns and shard channels that a client may subscribe to: each that is published is
/// compared with all patterns.
const MOST_NAMES: [usize; 3] = [100_000, 1_000, 100_000];

/// Bytes that their names may take.
const MOST_BYTES: usize = 4 << 20;

/// Whether commands are replied to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ReplyMode {
    #[default]
    On,
    Off,
    /// Not to this command, nor to the next.
    SkipNext,
    /// Not to this command.
    Skip,
}

/// What a connection is to others.
pub(crate) struct Presence {
    pub(crate) hub: Arc<Hub>,
    pub(crate) client: Arc<ClientEntry>,
    /// What all that it names is behind.
    pub(crate) prefix: Prefix,
    /// What it has subscribed to, by [`Topic`].
    names: [BTreeSet<Bytes>; 3],
    /// What these names take.
    bytes: usize,
    pub(crate) tracking: Option<Arc<Tracking>>,
    /// It has said something of its next command, as `CLIENT CACHING` has it.
    pub(crate) is_caching_told: bool,
    pub(crate) replies: ReplyMode,
    pub(crate) is_monitor: bool,
    /// It is to be closed once the client was replied to.
    pub(crate) is_closing: bool,
}

impl Presence {
    pub(crate) fn new(hub: Arc<Hub>, client: Arc<ClientEntry>) -> Self {
        Self {
            hub,
            client,
            prefix: Prefix::default(),
            names: Default::default(),
            bytes: 0,
            tracking: None,
            is_caching_told: false,
            replies: ReplyMode::On,
            is_monitor: false,
            is_closing: false,
        }
    }

    /// All that it names is behind another prefix from now on; it has named nothing before.
    pub(crate) fn follow_user(&mut self, prefix: Prefix) {
        self.client.attributes().prefix = prefix.clone();
        self.prefix = prefix;
    }

    /// Whether nothing of this has to do with its next command.
    pub(crate) fn is_plain(&self) -> bool {
        let is_reader = self.tracking.is_none() && self.replies == ReplyMode::On;
        is_reader && !self.listens() && !self.hub.intercepts_commands()
    }

    pub(crate) fn subscribes(&self) -> bool {
        self.names.iter().any(|names| !names.is_empty())
    }

    /// Whether it waits for what others do, and may be silent for as long as it likes.
    pub(crate) fn listens(&self) -> bool {
        self.subscribes() || self.is_monitor
    }

    /// Returns whether the client waits for messages: as a subscriber, a monitor or by tracking keys.
    pub(crate) fn expects_pushes(&self) -> bool {
        self.listens() || self.tracking.is_some()
    }

    /// Whether a command may be run on it.
    ///
    /// # Errors
    ///
    /// A client that subscribes can do little else, if it could not tell messages from replies.
    pub(crate) fn admit(
        &self,
        spec: &Spec,
        args: &[Bytes],
        protocol: Protocol,
    ) -> Result<(), ErrorReply> {
        let is_of_subscribers = match spec.verb {
            Verb::Ping | Verb::Quit | Verb::Reset => true,
            Verb::PubSub(verb) => {
                matches!(verb, PubSubVerb::Subscribe(_) | PubSubVerb::Unsubscribe(_))
            }
            _ => false,
        };
        if protocol == Protocol::Resp2 && self.subscribes() && !is_of_subscribers {
            let name = match args.get(1) {
                Some(word) if spec.is_container() => {
                    format!("{}|{}", spec.name, excerpt(word, 128).to_lowercase())
                }
                _ => spec.name.to_owned(),
            };
            return Err(ErrorReply::quoting(format!(
                "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT \
                 / RESET are allowed in this context"
            )));
        }
        if self.is_monitor && (spec.needs_values() || spec.has_visible_effects()) {
            let text = "ERR Replica can't interact with the keyspace";
            return Err(ErrorReply::text(text));
        }
        Ok(())
    }

    /// Others see which command it has sent last.
    pub(crate) fn note(&self, spec: &'static Spec, args: &[Bytes]) {
        self.client
            .last_command
            .store(table::position(spec), Relaxed);
        if spec.is_container()
            && let Some(word) = args.get(1)
        {
            self.client.attributes().subcommand = excerpt(word, 32).to_lowercase();
        }
    }

    /// Tells the monitors of a command that the proxy has run.
    pub(crate) fn show(&self, command: &MonitoredCommand) {
        if self.hub.monitors.is_active() {
            self.hub.monitors.feed(&self.hub.clients, command);
        }
    }

    /// A command is about to be run, which may read keys that the client wants to hear of then.
    pub(crate) fn track_reads(&self, spec: &Spec, args: &[Bytes]) {
        if let Some(tracking) = &self.tracking
            && spec.flags.contains(&"readonly")
            && tracking.tracks_read(self.is_caching_told)
        {
            let keys = spec.keys.among(args).map(|key| self.prefix.encode(key));
            self.hub.tracked_keys.remember(self.client.id, keys);
        }
    }

    /// A command has been answered, or not, as the client wants it. What it has said of the next one
    /// may be about to come true still.
    pub(crate) fn end_command(&mut self, is_next_to_come: bool) {
        self.is_caching_told &= is_next_to_come;
        self.replies = match self.replies {
            ReplyMode::SkipNext => ReplyMode::Skip,
            ReplyMode::Skip => ReplyMode::On,
            mode => mode,
        };
    }

    /// Whose command it is, if a listener needs that: the client does not want to hear of keys that it
    /// has changed itself, or the proxy publishes events.
    pub(crate) fn author(&self, command: &'static str) -> Option<Author> {
        let skips_own = self.tracking.as_ref().is_some_and(|it| it.skips_own);
        let is_minded = skips_own || self.hub.key_events.is_enabled();
        let client = self.client.id;
        is_minded.then_some(Author { client, command })
    }

    /// Subscribes to a name; how many it has subscribed to then, as Redis counts them.
    pub(crate) fn subscribe(&mut self, topic: Topic, name: &Bytes) -> usize {
        let names = &mut self.names[topic as usize];
        if !names.contains(name) {
            // A copy of its own, so that it does not hold the read buffer.
            let name = Bytes::copy_from_slice(name);
            self.bytes += name.len();
            names.insert(name.clone());
            let (name, hidden) = (self.prefix.encode_owned(&name), self.prefix.len());
            self.hub
                .channels
                .subscribe(topic, name, hidden, &self.client);
        }
        self.count(topic)
    }

    /// Whether it may subscribe to more `names`.
    pub(crate) fn has_room(&self, topic: Topic, names: &[Bytes]) -> bool {
        let bytes: usize = names.iter().map(Bytes::len).sum();
        let count = self.names[topic as usize].len() + names.len();
        count <= MOST_NAMES[topic as usize] && self.bytes + bytes <= MOST_BYTES
    }

    /// Ends a subscription, if there is one; how many are left.
    pub(crate) fn unsubscribe(&mut self, topic: Topic, name: &Bytes) -> usize {
        if let Some(name) = self.names[topic as usize].take(name) {
            self.bytes -= name.len();
            let name = self.prefix.encode_owned(&name);
            self.hub.channels.unsubscribe(topic, &name, &self.client);
        }
        self.count(topic)
    }

    /// The names of a topic that it has subscribed to.
    pub(crate) fn names(&self, topic: Topic) -> Vec<Bytes> {
        self.names[topic as usize].iter().cloned().collect()
    }

    /// How many names it has subscribed to, as Redis counts them.
    pub(crate) fn count(&self, topic: Topic) -> usize {
        let [channels, patterns, shard_channels] = &self.names;
        match topic {
            Topic::ShardChannel => shard_channels.len(),
            Topic::Channel | Topic::Pattern => channels.len() + patterns.len(),
        }
    }

    /// From now on the client hears of keys as `tracking` says, or not any more.
    pub(crate) fn track(&mut self, tracking: Option<Tracking>) {
        self.tracking = tracking.map(Arc::new);
        self.client.attributes().tracking = self.tracking.clone();
        self.is_caching_told = false;
        match &self.tracking {
            Some(tracking) => {
                let (client, prefix) = (&self.client, self.prefix.clone());
                self.hub
                    .tracked_keys
                    .start(client, tracking.clone(), prefix);
            }
            None => self.hub.tracked_keys.stop(self.client.id),
        }
    }

    /// The client hears of all commands from now on; whether it did not before.
    pub(crate) fn monitor(&mut self) -> bool {
        let is_new = !std::mem::replace(&mut self.is_monitor, true);
        if is_new {
            self.client.is_monitor.store(true, Relaxed);
            self.hub.monitors.add(&self.client);
        }
        is_new
    }

    /// It is as it was when it was accepted.
    pub(crate) fn reset(&mut self) {
        for topic in Topic::ALL {
            for name in self.names(topic) {
                self.unsubscribe(topic, &name);
            }
        }
        if self.tracking.is_some() {
            self.track(None);
        }
        if std::mem::take(&mut self.is_monitor) {
            self.client.is_monitor.store(false, Relaxed);
            self.hub.monitors.remove(self.client.id);
        }
        self.replies = ReplyMode::On;
        let mut about = self.client.attributes();
        (about.no_evict, about.no_touch) = (false, false);
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        self.reset();
        self.hub.clients.unregister(self.client.id);
    }
}
