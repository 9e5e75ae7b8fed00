//! Channels: what is published on one goes to all who have subscribed to it, or to a pattern that
//! fits its name.
//!
//! The proxy keeps no message: a client that is not there misses it. Shard channels are names of their
//! own. Names are those that others see of a [tenant](infinicache_cache::tenant); the tenant sees them without its
//! prefix.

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

/// Who has subscribed to a name.
type Subscribers = BTreeMap<u64, Subscriber>;

#[derive(Debug)]
struct Subscriber {
    client: Arc<ClientEntry>,
    /// So many bytes of each name are not told, with which all begin that it can name.
    hidden: usize,
}

/// Who has subscribed to what.
#[derive(Debug, Default)]
pub(crate) struct Channels {
    /// By [`Topic`].
    names: [RwLock<HashMap<Bytes, Subscribers>>; 3],
}

impl Channels {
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
            hidden,
        };
        subscribers.insert(client.id, subscriber);
        client.subscriptions[topic as usize].fetch_add(1, Relaxed);
    }

    /// The client gets nothing more by that subscription once this returns.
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

    /// Sends `message` to the subscribers of a channel, and to those of patterns; how many times.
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

    /// The same on a shard channel.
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

    /// The names of a topic that at least one client has subscribed to.
    pub(crate) fn names(&self, topic: Topic) -> Vec<Bytes> {
        self.subscribed(topic).keys().cloned().collect()
    }

    /// How many have subscribed to a name.
    pub(crate) fn count(&self, topic: Topic, name: &[u8]) -> usize {
        self.subscribed(topic).get(name).map_or(0, BTreeMap::len)
    }

    fn subscribed(&self, topic: Topic) -> RwLockReadGuard<'_, HashMap<Bytes, Subscribers>> {
        let names = &self.names[topic as usize];
        names.read()
    }
}

/// Sends `subscribers` a push of a `kind`, with names as each of them knows them; to how many.
fn send(
    clients: &ClientRegistry,
    subscribers: &Subscribers,
    kind: &'static str,
    names: &[&Bytes],
    message: &Bytes,
) -> usize {
    // What is hidden from subscribers to one name is the same for most, and its length tells which.
    let mut pushes: Vec<(usize, Message)> = Vec::new();
    for Subscriber { client, hidden } in subscribers.values() {
        let made = pushes.iter().find(|(length, _)| length == hidden);
        let push = made.map(|(_, push)| push.clone()).unwrap_or_else(|| {
            let names = names.iter().map(|name| name.slice(*hidden..));
            let parts = std::iter::once(Bytes::from(kind)).chain(names);
            let parts = parts.chain([message.clone()]);
            let push = encoded(&BytesFrame::Array(
                parts.map(BytesFrame::BulkString).collect(),
            ));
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
    fn what_is_published_goes_to_those_who_subscribe_to_the_channel_or_a_pattern() {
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
        assert!(one.subscribes());
    }
}
