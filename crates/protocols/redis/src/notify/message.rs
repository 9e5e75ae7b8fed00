//! What a client is sent without having asked for it at that moment.
//!
//! The bytes of a message are held once for all who are to get it.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use bytes::{Buf, Bytes};
use infinicache_resp::{Outbox, Protocol};
use redis_protocol::resp2::types::BytesFrame;

/// Bytes that all messages take. Clones are handles to the same.
#[derive(Clone, Debug, Default)]
pub(crate) struct MessageMemory(Arc<AtomicU64>);

/// Some of them, until dropped.
#[derive(Debug)]
pub(crate) struct TakenBytes(MessageMemory, u64);

/// Bytes that are held once for all who are to get them.
#[derive(Clone, Debug)]
pub(crate) struct SharedBytes(Arc<(Bytes, TakenBytes)>);

/// What is to be sent.
#[derive(Clone, Debug)]
pub(crate) enum Message {
    /// A push, without its first byte.
    Push(SharedBytes),
    /// Keys that have changed.
    Invalidated {
        /// An array of them; without one, all have.
        keys: Option<SharedBytes>,
        /// Whether another client may have cached them, and has this one told.
        is_of_other: bool,
    },
    /// The client that was to be told of keys is gone.
    RedirectBroken(u64),
    /// A reply as it is.
    Line(SharedBytes),
}

impl MessageMemory {
    pub(crate) fn taken(&self) -> u64 {
        self.0.load(Relaxed)
    }

    pub(crate) fn take(&self, bytes: u64) -> TakenBytes {
        self.0.fetch_add(bytes, Relaxed);
        TakenBytes(self.clone(), bytes)
    }

    /// Bytes for any number of messages.
    pub(crate) fn share(&self, bytes: Bytes) -> SharedBytes {
        let taken = self.take(bytes.len() as u64);
        SharedBytes(Arc::new((bytes, taken)))
    }
}

impl Drop for TakenBytes {
    fn drop(&mut self) {
        self.0.0.fetch_sub(self.1, Relaxed);
    }
}

impl SharedBytes {
    fn bytes(&self) -> Bytes {
        self.0.0.clone()
    }

    fn len(&self) -> usize {
        self.0.0.len()
    }
}

/// A frame as it is sent.
pub(crate) fn encoded(frame: &BytesFrame) -> Bytes {
    let mut outbox = Outbox::default();
    outbox.frame(frame);
    outbox.copy_to_bytes(outbox.remaining())
}

impl Message {
    /// Bytes that wait with it.
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Push(bytes) | Self::Line(bytes) => bytes.len(),
            Self::Invalidated { keys, .. } => keys.as_ref().map_or(0, SharedBytes::len),
            Self::RedirectBroken(_) => 0,
        }
    }

    /// Appends it to `replies`.
    ///
    /// Where the protocol has no pushes, the proxy tells a client of keys that another has cached, if
    /// it `subscribes` to channels: as if that was published.
    pub(crate) fn send(self, replies: &mut Outbox, subscribes: bool) {
        let has_pushes = replies.protocol() == Protocol::Resp3;
        match self {
            Self::Push(bytes) => replies.encoded_push(bytes.bytes()),
            Self::Line(bytes) => replies.part(bytes.bytes()),
            Self::Invalidated { keys, is_of_other } => {
                let head: &[u8] = match (has_pushes, is_of_other && subscribes) {
                    (true, _) => b"2\r\n$10\r\ninvalidate\r\n",
                    (false, true) => b"3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n",
                    (false, false) => return,
                };
                replies.encoded_push(Bytes::from_static(head));
                match keys {
                    Some(keys) => replies.part(keys.bytes()),
                    None => replies.frame(&BytesFrame::Null),
                }
            }
            Self::RedirectBroken(client) if has_pushes => {
                replies.push(&BytesFrame::Array(vec![
                    BytesFrame::BulkString("tracking-redir-broken".into()),
                    BytesFrame::Integer(client as i64),
                ]));
            }
            Self::RedirectBroken(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(message: Message, subscribes: bool) -> Bytes {
        let mut replies = Outbox::default();
        message.send(&mut replies, subscribes);
        replies.copy_to_bytes(replies.remaining())
    }

    #[test]
    fn without_pushes_a_client_hears_of_what_others_cache_if_it_subscribes() {
        let keys = BytesFrame::Array(vec![BytesFrame::BulkString("k".into())]);
        let keys = MessageMemory::default().share(encoded(&keys));
        let invalidated = |is_of_other| Message::Invalidated {
            keys: Some(keys.clone()),
            is_of_other,
        };
        let expected = "*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n*1\r\n$1\r\nk\r\n";
        assert_eq!(sent(invalidated(true), true), expected);
        assert_eq!(sent(invalidated(true), false), "");
        assert_eq!(sent(invalidated(false), true), "");
        assert_eq!(sent(Message::RedirectBroken(1), true), "");
    }
}
