//! Pub/Sub: delivers a published message to the subscribers of its channel and of every matching
//! pattern.
//!
//! Messages are not stored, so a disconnected client misses them. Shard channels have a separate
//! namespace. Names here include the tenant's [`Prefix`](infinicache_cache::Prefix), which is
//! stripped from the messages that the tenant receives.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bytes::Bytes;
use infinicache_host::hash::HashMap;
use parking_lot::{RwLock, RwLockReadGuard};
use redis_protocol::resp2::types::BytesFrame;

use super::{
    super::{pattern, pattern::Case},
    clients::{ClientEntry, ClientRegistry},
    message::{Message, encoded},
};
use crate::table::spec::Topic;

/// The subscribers of one channel or pattern, by client ID.
type Subscribers = BTreeMap<u64, Subscriber>;

#[derive(Debug)]
struct Subscriber {
    client: Arc<ClientEntry>,
    /// Length of the client's tenant prefix, which is stripped from the names it receives.
    prefix_len: usize,
}

/// All subscriptions to channels, patterns and shard channels.
#[derive(Debug, Default)]
pub(crate) struct Channels {
    /// Indexed by [`Topic`].
    names: [RwLock<HashMap<Bytes, Subscribers>>; 3],
}

impl Channels {
    /// Subscribes `client` to `name`, which it must not be subscribed to yet. The first `hidden`
    /// bytes of `name` are the client's tenant prefix.
    pub(crate) fn subscribe(
        &self,
        topic: Topic,
        name: Bytes,
        hidden: usize,
        client: &Arc<ClientEntry>,
    ) {
        let names = &self.names[topic as usize];
        let mut names = names.write();
        let subscribers = names.entry(name).or_default();
        let subscriber = Subscriber {
            client: client.clone(),
            prefix_len: hidden,
        };
        subscribers.insert(client.id, subscriber);
        client.subscriptions[topic as usize].fetch_add(1, Relaxed);
    }

    /// Removes an existing subscription. Once this returns, it delivers no more messages.
    pub(crate) fn unsubscribe(&self, topic: Topic, name: &Bytes, client: &ClientEntry) {
        let names = &self.names[topic as usize];
        let mut names = names.write();
        if let Some(subscribers) = names.get_mut(name) {
            subscribers.remove(&client.id);
            if subscribers.is_empty() {
                names.remove(name);
            }
        }
        client.subscriptions[topic as usize].fetch_sub(1, Relaxed);
    }

    /// Sends `message` to the subscribers of `channel` and of matching patterns. Returns the number
    /// of deliveries.
    pub(crate) fn publish(
        &self,
        clients: &ClientRegistry,
        channel: &Bytes,
        message: &Bytes,
    ) -> usize {
        let mut sent = 0;
        if let Some(subscribers) = self.subscribed(Topic::Channel).get(channel) {
            sent += send(clients, subscribers, "message", &[channel], message);
        }
        for (pattern, subscribers) in &*self.subscribed(Topic::Pattern) {
            if pattern::matches(pattern, channel, Case::Sensitive) {
                let names = [pattern, channel];
                sent += send(clients, subscribers, "pmessage", &names, message);
            }
        }
        sent
    }

    /// Sends `message` to the subscribers of a shard channel. Returns the number of deliveries.
    pub(crate) fn publish_to_shard(
        &self,
        clients: &ClientRegistry,
        channel: &Bytes,
        message: &Bytes,
    ) -> usize {
        let names = self.subscribed(Topic::ShardChannel);
        let subscribers = names.get(channel);
        subscribers.map_or(0, |subscribers| {
            send(clients, subscribers, "smessage", &[channel], message)
        })
    }

    /// Returns the names of `topic` that have at least one subscriber.
    pub(crate) fn names(&self, topic: Topic) -> Vec<Bytes> {
        self.subscribed(topic).keys().cloned().collect()
    }

    /// Returns the number of subscribers to `name`.
    pub(crate) fn count(&self, topic: Topic, name: &[u8]) -> usize {
        self.subscribed(topic).get(name).map_or(0, BTreeMap::len)
    }

    fn subscribed(&self, topic: Topic) -> RwLockReadGuard<'_, HashMap<Bytes, Subscribers>> {
        let names = &self.names[topic as usize];
        names.read()
    }
}

/// Sends a push of type `kind` to `subscribers`, stripping each one's tenant prefix from `names`.
/// Returns the number of subscribers.
fn send(
    clients: &ClientRegistry,
    subscribers: &Subscribers,
    kind: &'static str,
    names: &[&Bytes],
    message: &Bytes,
) -> usize {
    // Most subscribers to a name have the same prefix, so encode once per prefix length.
    let mut pushes: Vec<(usize, Message)> = Vec::new();
    for Subscriber {
        client,
        prefix_len: hidden,
    } in subscribers.values()
    {
        let cached = pushes.iter().find(|(length, _)| length == hidden);
        let push = cached.map(|(_, push)| push.clone()).unwrap_or_else(|| {
            let names = names.iter().map(|name| name.slice(*hidden..));
            let parts = std::iter::once(Bytes::from(kind)).chain(names);
            let parts = parts.chain([message.clone()]);
            let push = encoded(&BytesFrame::Array(
                parts.map(BytesFrame::BulkString).collect(),
            ));
            // Drop the type byte, which depends on the receiver's protocol version.
            let push = Message::Push(clients.share(push.slice(1..)));
            pushes.push((*hidden, push.clone()));
            push
        });
        client.send(push);
    }
    subscribers.len()
}

#[cfg(test)]
mod tests {
    use bytes::Buf;
    use infinicache_resp::Outbox;

    use super::{super::clients::fixture::client, *};

    fn received(client: &ClientEntry) -> String {
        let mut replies = Outbox::default();
        client.inbox.take_all(&mut replies, true);
        let bytes = replies.copy_to_bytes(replies.remaining());
        let text = String::from_utf8(bytes.to_vec()).unwrap();
        text.split("\r\n")
            .filter(|line| !line.is_empty() && !line.starts_with(['*', '$']))
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn publish_reaches_channel_and_pattern_subscribers() {
        let (clients, channels) = (ClientRegistry::default(), Channels::default());
        let [one, other] = [1, 2].map(|id| client(&clients, id));
        let (name, text) = (Bytes::from("news"), Bytes::from("hello"));
        assert_eq!(channels.publish(&clients, &name, &text), 0);
        channels.subscribe(Topic::Channel, name.clone(), 0, &one);
        channels.subscribe(Topic::Pattern, "n*".into(), 0, &one);
        channels.subscribe(Topic::Pattern, "x*".into(), 0, &other);
        channels.subscribe(Topic::ShardChannel, name.clone(), 0, &other);
        assert_eq!(channels.publish(&clients, &name, &text), 2);
        assert_eq!(received(&one), "message news hello pmessage n* news hello");
        assert_eq!(received(&other), "");
        assert_eq!(channels.publish_to_shard(&clients, &name, &text), 1);
        assert_eq!(received(&other), "smessage news hello");
        assert_eq!(channels.count(Topic::Channel, b"news"), 1);
        channels.unsubscribe(Topic::Channel, &name, &one);
        assert_eq!(channels.publish(&clients, &name, &text), 1);
        assert!(channels.names(Topic::Channel).is_empty());
        assert!(one.has_subscriptions());
    }
}
