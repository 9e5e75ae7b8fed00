//! Lets concurrent operations share their round trips to the leader.
//!
//! Each operation of a [`batch`] runs its ordinary code. Its lookups, opens and commits wait until the
//! other operations have reached theirs, and then leave as one pipeline, which the leader runs
//! concurrently. Each gets its own reply. A write with a ticket needs no open, and its commit waits for
//! those of the writes that do.

use std::{io, mem, pin::pin, ptr, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use infinicache_engine::Error;
use infinicache_host::{boxed, clock};
use parking_lot::Mutex;
use redis_protocol::resp2::types::BytesFrame;
use tokio::sync::{Notify, oneshot};

use crate::{
    connection::Owner,
    control::{Control, Repeat},
};

/// How long requests wait for those of other operations. One of these may wait for a slow node, or for
/// something that the others hold.
const LINGER: Duration = Duration::from_millis(10);

tokio::task_local! {
    static CURRENT: Arc<Batch>;
}

type Replies = Vec<Result<(BytesFrame, Owner), Error>>;

/// Runs `operations` concurrently, and returns their results in order.
///
/// They share their round trips to the leader, and their requests to each node leave together. The caller
/// bounds their number and their bytes.
pub async fn batch<F: Future>(operations: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    let operations = Vec::from_iter(operations);
    let batch = Arc::new(Batch::default());
    batch.state.lock().running = operations.len();
    let mut running = Vec::with_capacity(operations.len());
    for operation in operations {
        running.push(batch.run(operation));
    }
    CURRENT.scope(batch.clone(), join_all(running)).await
}

/// Returns whether the caller is an operation of a batch.
pub(crate) fn is_in_batch() -> bool {
    CURRENT.try_with(|_| ()).is_ok()
}

/// Makes `work`, which will run on another task, a part of the caller's operation.
pub(crate) fn on_behalf<F: Future>(work: F) -> impl Future<Output = F::Output> {
    let batch = CURRENT.try_with(Arc::clone).ok();
    async {
        match batch {
            Some(batch) => CURRENT.scope(batch, Box::pin(work)).await,
            None => work.await,
        }
    }
}

#[derive(Default)]
struct Batch {
    state: Mutex<State>,
    /// Notified when all running operations wait for the leader.
    gathered: Notify,
}

#[derive(Default)]
struct State {
    running: usize,
    /// The number of operations that have a request in a pipeline, whether that is sent or not.
    waiting: usize,
    /// The number of those whose request is a commit.
    committing: usize,
    unsent: Vec<Pipeline>,
}

impl State {
    /// Returns whether no more operations are expected to join a pipeline.
    fn is_gathered(&self, id: PipelineId) -> bool {
        if id.step == Step::Commit {
            self.committing >= self.running
        } else {
            self.waiting >= self.running
        }
    }
}

/// The requests for one [`Control`] in one step.
struct Pipeline {
    id: PipelineId,
    requests: Vec<Vec<Bytes>>,
    /// The number of requests of each operation, and the way to it.
    callers: Vec<(usize, oneshot::Sender<Replies>)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct PipelineId {
    /// The address of the [`Control`].
    control: usize,
    step: Step,
}

/// The kind of the requests in a pipeline.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// Lookups, opens and requests about a backlog, which may be sent again.
    Prepare,
    /// Commits, which are sent at most once, and together with all others of their batch.
    Commit,
}

impl Step {
    fn repeat(self) -> Repeat {
        match self {
            Self::Prepare => Repeat::Harmless,
            Self::Commit => Repeat::Never,
        }
    }
}

impl Batch {
    async fn run<F: Future>(&self, operation: F) -> F::Output {
        let output = operation.await;
        self.change(|state| state.running -= 1);
        output
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let output = change(&mut state);
        if state.waiting >= state.running {
            self.gathered.notify_waiters();
        }
        output
    }

    /// Adds the requests of one operation. The first of a pipeline gets the duty to send it.
    fn join(
        &self,
        id: PipelineId,
        requests: Vec<Vec<Bytes>>,
    ) -> (oneshot::Receiver<Replies>, Option<Duty<'_>>) {
        let (sender, replies) = oneshot::channel();
        let is_first = self.change(|state| {
            state.waiting += 1;
            state.committing += usize::from(id.step == Step::Commit);
            let caller = (requests.len(), sender);
            let Some(pipeline) = state.unsent.iter_mut().find(|pipeline| pipeline.id == id) else {
                state.unsent.push(Pipeline {
                    id,
                    requests,
                    callers: vec![caller],
                });
                return true;
            };
            pipeline.requests.extend(requests);
            pipeline.callers.push(caller);
            false
        });
        (
            replies,
            is_first.then(|| Duty {
                batch: self,
                id,
                callers: None,
            }),
        )
    }

    async fn until_gathered(&self, id: PipelineId) {
        loop {
            let gathered = pin!(self.gathered.notified());
            if self.state.lock().is_gathered(id) {
                return;
            }
            gathered.await;
        }
    }
}

/// The duty to send a pipeline. If it is dropped, the other operations get an error.
struct Duty<'a> {
    batch: &'a Batch,
    id: PipelineId,
    /// The operations that wait for replies, once no more can join.
    callers: Option<Vec<(usize, oneshot::Sender<Replies>)>>,
}

impl Duty<'_> {
    async fn send(mut self, control: &Control) {
        clock::within(LINGER, self.batch.until_gathered(self.id)).await;
        let requests = self.close();
        let mut replies = control
            .pipeline(self.id.step.repeat(), &requests)
            .await
            .into_iter();
        for (count, caller) in self.release() {
            let _ = caller.send(replies.by_ref().take(count).collect());
        }
    }

    /// Lets no more operations join, and returns the requests.
    fn close(&mut self) -> Vec<Vec<Bytes>> {
        let unsent = &mut self.batch.state.lock().unsent;
        let at = unsent.iter().position(|pipeline| pipeline.id == self.id);
        let pipeline = unsent.swap_remove(at.expect("only its sender removes a pipeline"));
        self.callers = Some(pipeline.callers);
        pipeline.requests
    }

    /// Counts the operations as running again, before any of them can make its next request.
    fn release(&mut self) -> Vec<(usize, oneshot::Sender<Replies>)> {
        if self.callers.is_none() {
            self.close();
        }
        let callers = self.callers.as_mut().map(mem::take).unwrap_or_default();
        let mut state = self.batch.state.lock();
        state.waiting -= callers.len();
        if self.id.step == Step::Commit {
            state.committing -= callers.len();
        }
        callers
    }
}

impl Drop for Duty<'_> {
    fn drop(&mut self) {
        self.release();
    }
}

impl Control {
    /// Like [`Self::pipeline`], but shares the round trip with the caller's batch, if it has one.
    pub(crate) async fn pipeline_in_batch(&self, step: Step, requests: Vec<Vec<Bytes>>) -> Replies {
        match CURRENT.try_with(Arc::clone) {
            Ok(batch) => self.share(&batch, step, requests).await,
            // A batch of one has nobody to wait for.
            Err(_) => self.pipeline(step.repeat(), &requests).await,
        }
    }

    #[boxed]
    async fn share(&self, batch: &Batch, step: Step, requests: Vec<Vec<Bytes>>) -> Replies {
        let count = requests.len();
        let control = ptr::from_ref(self).addr();
        let (replies, duty) = batch.join(PipelineId { control, step }, requests);
        if let Some(duty) = duty {
            duty.send(self).await;
        }
        let abandoned = |_| {
            Err(Error::Connection {
                address: self.endpoint().configured().address().to_owned(),
                source: io::ErrorKind::ConnectionAborted.into(),
                is_sent: true,
            })
        };
        replies
            .await
            .unwrap_or_else(|_| (0..count).map(abandoned).collect())
    }
}
