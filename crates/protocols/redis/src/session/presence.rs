//! A connection's subscriptions, key tracking, monitor mode and entry in the client list.
//!
//! All of these are removed when the connection closes.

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

/// Maximum number of channels, patterns and shard channels per client. The pattern limit is low
/// because every published message is matched against all patterns.
const MAX_SUBSCRIPTIONS: [usize; 3] = [100_000, 1_000, 100_000];

/// Maximum total size of a client's subscription names, in bytes.
const MAX_SUBSCRIPTION_BYTES: usize = 4 << 20;

/// The `CLIENT REPLY` mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ReplyMode {
    #[default]
    On,
    Off,
    /// Skip the replies to this command and the next.
    SkipNext,
    /// Skip the reply to this command.
    Skip,
}

/// The state of a connection that involves other connections.
pub(crate) struct Presence {
    pub(crate) hub: Arc<Hub>,
    pub(crate) client: Arc<ClientEntry>,
    /// The tenant prefix of the client's keys and channels.
    pub(crate) prefix: Prefix,
    /// The client's subscriptions, indexed by [`Topic`].
    names: [BTreeSet<Bytes>; 3],
    /// The total size of `names` in bytes.
    bytes: usize,
    pub(crate) tracking: Option<Arc<Tracking>>,
    /// True if `CLIENT CACHING` applies to the next command.
    pub(crate) has_caching_flag: bool,
    pub(crate) replies: ReplyMode,
    pub(crate) is_monitor: bool,
    /// True if the connection should close after the current reply.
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
            has_caching_flag: false,
            replies: ReplyMode::On,
            is_monitor: false,
            is_closing: false,
        }
    }

    /// Sets the tenant prefix. The client must have no subscriptions or tracked keys.
    pub(crate) fn set_prefix(&mut self, prefix: Prefix) {
        self.client.attributes().prefix = prefix.clone();
        self.prefix = prefix;
    }

    /// Returns whether the next command may use a fast path, because no mode or listener affects
    /// it.
    pub(crate) fn is_plain(&self) -> bool {
        let is_reader = self.tracking.is_none() && self.replies == ReplyMode::On;
        is_reader && !self.is_listener() && !self.hub.intercepts_commands()
    }

    /// Returns whether the client has any subscription.
    pub(crate) fn has_subscriptions(&self) -> bool {
        self.names.iter().any(|names| !names.is_empty())
    }

    /// Returns whether the client is a subscriber or a monitor, which may stay idle indefinitely.
    pub(crate) fn is_listener(&self) -> bool {
        self.has_subscriptions() || self.is_monitor
    }

    /// Returns whether the client waits for messages: as a subscriber, a monitor or by tracking
    /// keys.
    pub(crate) fn expects_pushes(&self) -> bool {
        self.is_listener() || self.tracking.is_some()
    }

    /// Checks that the connection's mode allows a command.
    ///
    /// # Errors
    ///
    /// Fails for most commands of a RESP2 subscriber, which cannot distinguish messages from
    /// replies, and for keyspace commands of a monitor.
    pub(crate) fn admit(
        &self,
        spec: &Spec,
        args: &[Bytes],
        protocol: Protocol,
    ) -> Result<(), ErrorReply> {
        let is_allowed_when_subscribed = match spec.verb {
            Verb::Ping | Verb::Quit | Verb::Reset => true,
            Verb::PubSub(verb) => {
                matches!(verb, PubSubVerb::Subscribe(_) | PubSubVerb::Unsubscribe(_))
            }
            _ => false,
        };
        if protocol == Protocol::Resp2 && self.has_subscriptions() && !is_allowed_when_subscribed {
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

    /// Records the client's last command, for `CLIENT LIST`.
    pub(crate) fn set_last_command(&self, spec: &'static Spec, args: &[Bytes]) {
        self.client
            .last_command
            .store(table::position(spec), Relaxed);
        if spec.is_container()
            && let Some(word) = args.get(1)
        {
            self.client.attributes().subcommand = excerpt(word, 32).to_lowercase();
        }
    }

    /// Sends an executed command to all monitors.
    pub(crate) fn feed_monitors(&self, command: &MonitoredCommand) {
        if self.hub.monitors.is_active() {
            self.hub.monitors.feed(&self.hub.clients, command);
        }
    }

    /// Tracks the keys that a command is about to read, if the client wants invalidations for them.
    pub(crate) fn track_reads(&self, spec: &Spec, args: &[Bytes]) {
        if let Some(tracking) = &self.tracking
            && spec.flags.contains(&"readonly")
            && tracking.tracks_read(self.has_caching_flag)
        {
            let keys = spec.keys.among(args).map(|key| self.prefix.encode(key));
            self.hub.tracked_keys.remember(self.client.id, keys);
        }
    }

    /// Advances the `CLIENT REPLY` mode after a command, and clears the `CLIENT CACHING` flag
    /// unless `keeps_caching_flag` is set.
    pub(crate) fn end_command(&mut self, keeps_caching_flag: bool) {
        self.has_caching_flag &= keeps_caching_flag;
        self.replies = match self.replies {
            ReplyMode::SkipNext => ReplyMode::Skip,
            ReplyMode::Skip => ReplyMode::On,
            mode => mode,
        };
    }

    /// Returns the author to attach to a command's key changes, if it is needed: for tracking with
    /// `NOLOOP`, or for keyspace notifications.
    pub(crate) fn author(&self, command: &'static str) -> Option<Author> {
        let skips_own = self.tracking.as_ref().is_some_and(|it| it.skips_own);
        let is_needed = skips_own || self.hub.key_events.is_enabled();
        let client = self.client.id;
        is_needed.then_some(Author { client, command })
    }

    /// Subscribes to `name`. Returns the new subscription count, as Redis reports it.
    pub(crate) fn subscribe(&mut self, topic: Topic, name: &Bytes) -> usize {
        let names = &mut self.names[topic as usize];
        if !names.contains(name) {
            // Copy the name, so that it does not keep the read buffer alive.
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

    /// Returns whether subscribing to `names` would stay within the client's limits.
    pub(crate) fn can_subscribe(&self, topic: Topic, names: &[Bytes]) -> bool {
        let bytes: usize = names.iter().map(Bytes::len).sum();
        let count = self.names[topic as usize].len() + names.len();
        count <= MAX_SUBSCRIPTIONS[topic as usize] && self.bytes + bytes <= MAX_SUBSCRIPTION_BYTES
    }

    /// Unsubscribes from `name` if subscribed. Returns the remaining subscription count.
    pub(crate) fn unsubscribe(&mut self, topic: Topic, name: &Bytes) -> usize {
        if let Some(name) = self.names[topic as usize].take(name) {
            self.bytes -= name.len();
            let name = self.prefix.encode_owned(&name);
            self.hub.channels.unsubscribe(topic, &name, &self.client);
        }
        self.count(topic)
    }

    /// Returns the client's subscriptions of the kind `topic`.
    pub(crate) fn names(&self, topic: Topic) -> Vec<Bytes> {
        self.names[topic as usize].iter().cloned().collect()
    }

    /// Returns the subscription count as Redis reports it, with channels and patterns combined.
    pub(crate) fn count(&self, topic: Topic) -> usize {
        let [channels, patterns, shard_channels] = &self.names;
        match topic {
            Topic::ShardChannel => shard_channels.len(),
            Topic::Channel | Topic::Pattern => channels.len() + patterns.len(),
        }
    }

    /// Enables key tracking with the given options, or disables it for `None`.
    pub(crate) fn track(&mut self, tracking: Option<Tracking>) {
        self.tracking = tracking.map(Arc::new);
        self.client.attributes().tracking = self.tracking.clone();
        self.has_caching_flag = false;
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

    /// Makes the client a monitor. Returns false if it already was one.
    pub(crate) fn monitor(&mut self) -> bool {
        let is_new = !std::mem::replace(&mut self.is_monitor, true);
        if is_new {
            self.client.is_monitor.store(true, Relaxed);
            self.hub.monitors.add(&self.client);
        }
        is_new
    }

    /// Restores the state of a new connection.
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
