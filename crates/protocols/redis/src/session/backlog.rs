//! The replies that a client does not read yet.
//!
//! A client may send all its commands before it reads a reply. If it were not listened to until it
//! does, both would wait for ever. So once it has taken nothing for a moment, a task of its own
//! sends it what there is, and its next commands are run meanwhile:
//!
//! ```text
//! commands ─▶ run ─▶ [ replies | value | replies | value ] ─▶ task ─▶ client
//! ```
//!
//! A large value is read when it is its turn: until then it is held, and its bytes stay where they
//! are. When all has been sent, the connection sends its replies itself again.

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

/// The answer to a command that is a large value.
pub(crate) struct PendingValue {
    pub(crate) value: ToSend,
    pub(crate) record: CommandRecord,
    /// When the command was begun.
    pub(crate) begun: Instant,
}

/// What is to be sent.
pub(crate) enum Item {
    Replies(Outbox),
    Value(PendingValue),
}

/// Items in the order in which they are sent, each with the room that it takes.
type Items = VecDeque<(Item, Claim)>;

/// Items that are to be sent.
struct Queue {
    /// None once all has been sent, or no more can be.
    items: Mutex<Option<Items>>,
    /// An item was sent, or none will be any more.
    changed: Notify,
    failed: CancellationToken,
}

/// Gives the sending half of the connection back once all has been sent.
type Work<W> = Pin<Box<dyn Future<Output = Result<Writer<W>, Error>> + Send>>;

/// Replies that are being sent, wherever this is polled.
pub(crate) struct Sending<W> {
    queue: Arc<Queue>,
    work: Work<W>,
}

/// Replies that are being sent by a task of their own, which ends with this.
pub(crate) struct Backlog<W> {
    queue: Arc<Queue>,
    task: AbortOnDropHandle<Result<Writer<W>, Error>>,
    unread: Unread,
    /// Bytes of the pool.
    capacity: u64,
}

impl<W: Output> Sending<W> {
    /// Sends what `sender` has queued, then `first`, and then what is queued behind that. `claim` is
    /// for the first two.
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
        // One future: a second one around it would hold it twice.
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

    /// The sending half of the connection, if all is sent within `timeout`; else the rest is sent
    /// by a task.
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
    /// Queues what is to be sent, once there is room for it; gives it back if all that was before it
    /// has been sent, or cannot be.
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

    /// Whether there is something that the client has yet to take.
    pub(crate) fn is_sending(&self) -> bool {
        !self.task.is_finished()
    }

    /// Whether nothing waits behind what is being sent.
    pub(crate) fn is_through(&self) -> bool {
        self.queue.items().as_ref().is_none_or(VecDeque::is_empty)
    }

    /// Completes once more has been sent.
    pub(crate) async fn moved(&self) {
        self.queue.changed.notified().await;
    }

    /// Completes if the client cannot be sent any more.
    pub(crate) async fn failed(&self) {
        self.queue.failed.cancelled().await;
    }

    /// Waits until all has been sent.
    ///
    /// # Errors
    ///
    /// When the connection cannot go on.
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

    /// Sends items until there is none.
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

    /// Takes no more items if all were taken; whether that is so.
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
