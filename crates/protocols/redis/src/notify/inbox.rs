//! What others have for a client: what was published, which keys have changed, which commands are run.
//!
//! [Messages](super::message) wait here until the connection is between two replies. As Redis has it
//! for subscribers, a client that does not read them is let go: at once beyond one bound, after a
//! while beyond a lower one. All that wait in any inbox share a third.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::{Duration, Instant},
};

use infinicache_host::clock;
use infinicache_resp::Outbox;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::message::{Message, MessageMemory, TakenBytes};

/// Bytes that may wait for a client, as `client-output-buffer-limit pubsub 32mb 8mb 60` has it.
const MOST: u64 = 32 << 20;
/// Bytes that may wait for it for a while.
const MOST_FOR_LONG: u64 = 8 << 20;
const LONG: Duration = Duration::from_secs(60);

/// What a message takes besides its bytes, in each inbox.
const OVERHEAD: u64 = 64;

/// For so many messages the room stays taken when they are gone.
const KEPT_ROOM: usize = 64;

/// Bytes that go to a connection at once: what it has taken is not counted here any more.
const AT_ONCE: usize = 64 << 10;

/// What waits to be sent to a client.
#[derive(Debug)]
pub(crate) struct Inbox {
    queue: Mutex<MessageQueue>,
    has_some: AtomicBool,
    call: Notify,
    memory: MessageMemory,
}

#[derive(Debug, Default)]
struct MessageQueue {
    messages: VecDeque<(Message, TakenBytes)>,
    bytes: u64,
    /// Since when it has been more than may wait for long.
    long_since: Option<Instant>,
    /// It takes no more.
    is_closed: bool,
}

impl Inbox {
    pub(crate) fn new(memory: MessageMemory) -> Self {
        let call = Notify::new();
        // A connection looks once whether there has been something before it was known.
        call.notify_one();
        Self {
            queue: Mutex::default(),
            has_some: AtomicBool::new(false),
            call,
            memory,
        }
    }

    /// Puts a message in, behind the others; `false` if the client has left too much unread.
    pub(crate) fn put(&self, message: Message) -> bool {
        let mut queue = self.queue();
        if queue.is_closed {
            return true;
        }
        queue.bytes += message.len() as u64 + OVERHEAD;
        queue
            .messages
            .push_back((message, self.memory.take(OVERHEAD)));
        let is_first = !self.has_some.swap(true, Relaxed);
        let is_too_much = queue.bytes > MOST || queue.is_much_for_long();
        drop(queue);
        if is_first {
            self.call();
        }
        !is_too_much
    }

    /// Whether there is a message.
    pub(crate) fn has_some(&self) -> bool {
        self.has_some.load(Relaxed)
    }

    /// Bytes of all messages.
    pub(crate) fn bytes(&self) -> u64 {
        self.queue().bytes
    }

    /// Takes some messages, in their order, behind the replies that are queued.
    pub(crate) fn take_some(&self, replies: &mut Outbox, subscribes: bool) {
        self.take(replies, subscribes, AT_ONCE);
    }

    /// The same with all there are.
    pub(crate) fn take_all(&self, replies: &mut Outbox, subscribes: bool) {
        self.take(replies, subscribes, usize::MAX);
    }

    fn take(&self, replies: &mut Outbox, subscribes: bool, most: usize) {
        let mut queue = self.queue();
        let mut taken = 0;
        while taken < most
            && let Some((message, _)) = queue.messages.pop_front()
        {
            let length = message.len();
            taken = taken.saturating_add(length);
            queue.bytes -= length as u64 + OVERHEAD;
            message.send(replies, subscribes);
        }
        if queue.messages.is_empty() && queue.messages.capacity() > KEPT_ROOM {
            queue.messages = VecDeque::new();
        }
        if queue.bytes <= MOST_FOR_LONG {
            queue.long_since = None;
        }
        self.has_some.store(!queue.messages.is_empty(), Relaxed);
    }

    /// Drops all messages, and those to come.
    pub(crate) fn close(&self) {
        let dropped = {
            let mut queue = self.queue();
            self.has_some.store(false, Relaxed);
            let closed = MessageQueue {
                is_closed: true,
                ..MessageQueue::default()
            };
            std::mem::replace(&mut *queue, closed)
        };
        drop(dropped);
    }

    /// Has the connection look what there is to do.
    pub(crate) fn call(&self) {
        self.call.notify_one();
    }

    /// Completes once it is called.
    pub(crate) async fn called(&self) {
        self.call.notified().await;
    }

    fn queue(&self) -> MutexGuard<'_, MessageQueue> {
        self.queue.lock()
    }
}

impl MessageQueue {
    fn is_much_for_long(&mut self) -> bool {
        if self.bytes <= MOST_FOR_LONG {
            return false;
        }
        let now = clock::now();
        now - *self.long_since.get_or_insert(now) >= LONG
    }
}

#[cfg(test)]
mod tests {
    use bytes::{Buf, Bytes};

    use super::*;

    fn taken(inbox: &Inbox, all: bool) -> Bytes {
        let mut replies = Outbox::default();
        if all {
            inbox.take_all(&mut replies, true);
        } else {
            inbox.take_some(&mut replies, true);
        }
        replies.copy_to_bytes(replies.remaining())
    }

    #[tokio::test]
    async fn messages_are_taken_in_their_order_and_some_at_a_time() {
        let memory = MessageMemory::default();
        let inbox = Inbox::new(memory.clone());
        inbox.called().await;
        let large = memory.share(vec![b'x'; AT_ONCE].into());
        for text in ["a", "b"] {
            let line = memory.share(text.into());
            assert!(inbox.put(Message::Line(line)));
            assert!(inbox.put(Message::Line(large.clone())));
        }
        inbox.called().await;
        assert_eq!(taken(&inbox, false).len(), 1 + AT_ONCE);
        assert!(inbox.has_some());
        assert_eq!(taken(&inbox, true).first(), Some(&b'b'));
        assert!(!inbox.has_some() && inbox.bytes() == 0);
        drop(large);
        assert_eq!(memory.taken(), 0);
    }

    #[test]
    fn a_message_is_held_once_for_all_who_get_it() {
        let memory = MessageMemory::default();
        let bytes = memory.share(vec![b'x'; 1_000].into());
        let inboxes: Vec<_> = (0..100).map(|_| Inbox::new(memory.clone())).collect();
        for inbox in &inboxes {
            assert!(inbox.put(Message::Push(bytes.clone())));
        }
        assert_eq!(memory.taken(), 1_000 + 100 * OVERHEAD);
        drop((bytes, inboxes));
        assert_eq!(memory.taken(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn what_is_not_read_may_be_much_or_wait_for_long_but_not_both() {
        let memory = MessageMemory::default();
        let mib = memory.share(vec![b'x'; 1 << 20].into());
        let put = |inbox: &Inbox| inbox.put(Message::Line(mib.clone()));
        let fast = Inbox::new(memory.clone());
        assert!((0..31).all(|_| put(&fast)));
        assert!(!put(&fast));
        let slow = Inbox::new(memory.clone());
        assert!((0..10).all(|_| put(&slow)));
        tokio::time::sleep(LONG / 2).await;
        assert!(put(&slow));
        tokio::time::sleep(LONG / 2).await;
        assert!(!put(&slow));
        taken(&slow, true);
        assert!((0..10).all(|_| put(&slow)));
        slow.close();
        assert!(put(&slow) && !slow.has_some());
    }
}
