//! Queues the replies that a client is slow to read.
//!
//! A client may send all its commands before it reads any reply. If the server stopped reading
//! until then, both would wait forever. So once a write has blocked briefly, a separate task sends
//! the replies while the session continues to run commands:
//!
//! ```text
//! commands ─▶ run ─▶ [ replies | value | replies | value ] ─▶ task ─▶ client
//! ```
//!
//! A large value is read only when it reaches the front of the queue. Until then it is pinned on
//! the nodes. Once the queue is empty, the session sends its replies itself again.

use std::{
    collections::VecDeque,
    io,
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Buf;
use infinicache_cache::Keyspace;
use infinicache_connection::{Error, Output, Writer};
use infinicache_host::{clock, task};
use infinicache_resp::{MemoryClaim, Outbox};
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::Notify, time};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tracing::Instrument;

use super::{
    send::ReplySender,
    unread::{Claim, Unread},
};
use crate::{
    dispatch::outcome::ToSend,
    stats::{observer::RedisObserver, record::CommandRecord},
};

/// A large value that has yet to be sent as a reply.
pub(crate) struct PendingValue {
    pub(crate) value: ToSend,
    pub(crate) record: CommandRecord,
    /// The start time of the command.
    pub(crate) begun: Instant,
}

/// An entry in the backlog.
pub(crate) enum Item {
    Replies(Outbox),
    Value(PendingValue),
}

/// Items in sending order, each with its memory reservation.
type Items = VecDeque<(Item, Claim)>;

/// The queue that the session shares with the sender.
struct Queue {
    /// `None` once everything has been sent or sending has failed.
    items: Mutex<Option<Items>>,
    /// Notified when an item is sent or the queue closes.
    changed: Notify,
    failed: CancellationToken,
}

/// A future that sends everything, and then returns the write half of the connection.
type Work<W> = Pin<Box<dyn Future<Output = Result<Writer<W>, Error>> + Send>>;

/// A send in progress, which makes progress only while it is polled.
pub(crate) struct Sending<W> {
    queue: Arc<Queue>,
    work: Work<W>,
}

/// A send in progress on its own task. Dropping this aborts the task.
pub(crate) struct Backlog<W> {
    queue: Arc<Queue>,
    task: AbortOnDropHandle<Result<Writer<W>, Error>>,
    unread: Unread,
    /// The pool's capacity in bytes.
    capacity: u64,
}

impl<W: Output> Sending<W> {
    /// Prepares to send the replies in `sender`, then `first`, then any items queued later. `claim`
    /// covers the memory of the first two.
    pub(crate) fn new(
        keyspace: Keyspace,
        observer: Arc<RedisObserver>,
        mut sender: ReplySender<W>,
        first: Option<PendingValue>,
        claim: MemoryClaim,
    ) -> Self {
        let queue = Arc::new(Queue {
            items: Mutex::new(Some(VecDeque::new())),
            changed: Notify::new(),
            failed: CancellationToken::new(),
        });
        let items = queue.clone();
        // Keep this a single future: wrapping it in another would store it twice.
        let work = async move {
            let sent = async {
                match first {
                    Some(first) => first.send(&keyspace, &observer, &mut sender).await?,
                    None => sender.flush().await?,
                }
                drop(claim);
                items.send_all(&keyspace, &observer, &mut sender).await
            };
            sent.await.inspect_err(|_| items.fail())?;
            Ok(sender.writer)
        };
        Self {
            queue,
            work: Box::pin(work),
        }
    }

    /// Returns the write half of the connection if sending ends within `timeout`. Otherwise moves
    /// the rest to a task and returns its backlog.
    pub(crate) async fn finish(
        mut self,
        timeout: Duration,
        unread: Unread,
        capacity: impl FnOnce() -> u64,
    ) -> Result<Result<Writer<W>, Error>, Backlog<W>> {
        match time::timeout(timeout, &mut self.work).await {
            Ok(sent) => Ok(sent),
            Err(_) => Err(Backlog {
                queue: self.queue,
                task: AbortOnDropHandle::new(task::spawn(self.work.in_current_span())),
                unread,
                capacity: capacity(),
            }),
        }
    }
}

impl<W> Backlog<W> {
    /// Queues an item, waiting for capacity if necessary. Returns the item if the queue has closed,
    /// because everything was sent or sending failed.
    #[allow(clippy::result_large_err, reason = "boxing the item would allocate")]
    pub(crate) async fn push(&self, item: Item) -> Result<(), Item> {
        let (bytes, value) = match &item {
            Item::Replies(replies) if !replies.has_remaining() => return Ok(()),
            Item::Replies(replies) => (replies.remaining() as u64, 0),
            Item::Value(pending) => (pending.value.bytes() as u64, pending.value.held()),
        };
        loop {
            let claim = self.unread.claim(bytes, value, self.capacity);
            match (&mut *self.queue.items(), claim) {
                (None, _) => return Err(item),
                (Some(items), Some(claim)) => {
                    items.push_back((item, claim));
                    return Ok(());
                }
                (Some(_), None) => {}
            }
            self.queue.changed.notified().await;
        }
    }

    /// Returns whether the task is still sending.
    pub(crate) fn is_sending(&self) -> bool {
        !self.task.is_finished()
    }

    /// Returns whether nothing is queued after the item being sent.
    pub(crate) fn is_queue_empty(&self) -> bool {
        self.queue.items().as_ref().is_none_or(VecDeque::is_empty)
    }

    /// Waits until an item is sent or the queue closes.
    pub(crate) async fn progressed(&self) {
        self.queue.changed.notified().await;
    }

    /// Completes if sending fails.
    pub(crate) async fn failed(&self) {
        self.queue.failed.cancelled().await;
    }

    /// Waits until everything has been sent, and returns the write half of the connection.
    ///
    /// # Errors
    ///
    /// Fails if the connection cannot continue.
    pub(crate) async fn sent(self) -> Result<Writer<W>, Error> {
        self.task.await.map_err(io::Error::other)?
    }
}

impl PendingValue {
    async fn send<W: Output>(
        mut self,
        keyspace: &Keyspace,
        observer: &RedisObserver,
        sender: &mut ReplySender<W>,
    ) -> Result<(), Error> {
        let _in_use = observer.last_use().running(self.record.name);
        let record = &mut self.record;
        let sent = sender.value(keyspace, observer, self.value, record).await;
        record.elapsed = clock::now() - self.begun;
        observer.commands(&[*record]);
        sent
    }
}

impl Queue {
    fn items(&self) -> MutexGuard<'_, Option<Items>> {
        self.items.lock()
    }

    /// Sends items until the queue is empty, and then closes it.
    async fn send_all<W: Output>(
        &self,
        keyspace: &Keyspace,
        observer: &RedisObserver,
        sender: &mut ReplySender<W>,
    ) -> Result<(), Error> {
        loop {
            while let Some((item, claim)) = self.take() {
                match item {
                    Item::Replies(replies) => {
                        sender.flush().await?;
                        sender.replies = replies;
                    }
                    Item::Value(value) => value.send(keyspace, observer, sender).await?,
                }
                drop(claim);
                self.changed.notify_one();
            }
            sender.flush().await?;
            if self.end_if_empty() {
                return Ok(());
            }
        }
    }

    fn take(&self) -> Option<(Item, Claim)> {
        self.items().as_mut()?.pop_front()
    }

    /// Closes the queue if it is empty. Returns whether it is closed.
    fn end_if_empty(&self) -> bool {
        let is_empty = {
            let mut items = self.items();
            let is_empty = items.as_ref().is_none_or(VecDeque::is_empty);
            if is_empty {
                *items = None;
            }
            is_empty
        };
        if is_empty {
            self.changed.notify_one();
        }
        is_empty
    }

    fn fail(&self) {
        drop(self.items().take());
        self.changed.notify_one();
        self.failed.cancel();
    }
}
