//! Drives the [`NodeProcesses`] state machine of one node with real processes and a real clock.
//!
//! One task owns the state machine, the waiting requests and the channels that signal each
//! process. Everything else communicates with that task through its mailbox.

use std::{collections::BTreeMap, env, future::Future, net::SocketAddr, sync::Arc, time::Duration};

use rustix::process::Signal;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch},
    time::{self, Instant},
};
use tracing::{debug, info, warn};

use super::{
    faults::{Faults, Wakes},
    lifecycle::{NodeProcesses, ProcessAction, ProcessEvent, ProcessTimings, Refusal, Serial},
    process,
    status::{NodeStatus, ProcessStatus},
};
use crate::{launcher::Launcher, port::Port};

/// The variable that tells a node its host, as its pod's specification would.
const HOST: &str = "INFINICACHE_HOST";

/// The maximum number of concurrent requests per node.
const MAX_IN_FLIGHT: usize = 256;

/// A timer that is later than this shows that the process was paused, as by Ctrl-Z.
const MAX_TIMER_DELAY: Duration = Duration::from_millis(500);

/// A handle to the task of one node.
pub struct NodeHandle {
    /// Unbounded, because a destructor reports the end of a request and cannot wait. The permits
    /// bound it in practice: each request and each process sends at most three messages.
    mailbox: mpsc::UnboundedSender<Message>,
    permits: Arc<Semaphore>,
    wakes: watch::Sender<Wakes>,
    status: watch::Receiver<NodeStatus>,
}

enum Message {
    Request(Waiter),
    Event(ProcessEvent),
}

/// A request that is waiting for a process.
struct Waiter {
    answer: oneshot::Sender<Result<Admission, Refusal>>,
    permit: OwnedSemaphorePermit,
}

/// A permit to send one request to a process. The process is not idle while it is held.
#[derive(Debug)]
pub struct Admission {
    /// The address that the process listens on.
    pub address: SocketAddr,
    serial: Serial,
    mailbox: mpsc::UnboundedSender<Message>,
    _permit: OwnedSemaphorePermit,
}

impl Admission {
    /// Reports that the process is terminating, so that further requests go to a new one.
    pub(super) fn terminating(&self) {
        let terminating = ProcessEvent::Terminating(self.serial);
        // Fails only if the activator has stopped.
        let _ = self.mailbox.send(Message::Event(terminating));
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        // Fails only if the activator has stopped.
        let _ = self
            .mailbox
            .send(Message::Event(ProcessEvent::Ended(self.serial)));
    }
}

impl NodeHandle {
    /// Creates a node without a process. Returns its handle and the task that drives it.
    pub fn new(
        name: &str,
        launcher: Launcher,
        timing: ProcessTimings,
    ) -> (Self, impl Future<Output = ()> + use<>) {
        let (mailbox, mail) = mpsc::unbounded_channel();
        let (publish, status) = watch::channel(NodeStatus::default());
        let task = NodeTask {
            name: name.to_owned(),
            launcher,
            processes: NodeProcesses::new(timing),
            waiters: Vec::new(),
            handles: BTreeMap::new(),
            mailbox: mailbox.clone(),
            publish,
        };
        let node = Self {
            mailbox,
            permits: Arc::new(Semaphore::new(MAX_IN_FLIGHT)),
            wakes: watch::Sender::default(),
            status,
        };
        (node, task.run(mail))
    }

    /// Waits until a process is available for one request.
    ///
    /// # Errors
    ///
    /// If the process does not start in time, the node is too busy, or the activator is stopping.
    pub async fn admit(&self) -> Result<Admission, Refusal> {
        let permit = Arc::clone(&self.permits)
            .try_acquire_owned()
            .map_err(|_| Refusal::Busy(MAX_IN_FLIGHT))?;
        let (answer, answered) = oneshot::channel();
        self.mailbox
            .send(Message::Request(Waiter { answer, permit }))
            .map_err(|_| Refusal::Stopping)?;
        answered.await.unwrap_or(Err(Refusal::Stopping))
    }

    /// Stops all processes, and refuses further requests.
    pub fn stop(&self) {
        self.send_event(ProcessEvent::Stop);
    }

    /// Replaces the serving process with a new one, if there is one.
    pub fn replace(&self) {
        self.send_event(ProcessEvent::Replace);
    }

    /// Sets the faults that are injected into this node.
    pub fn set_faults(&self, faults: Faults) {
        self.wakes.send_replace(faults.wakes);
        self.send_event(ProcessEvent::Starts(faults.start));
    }

    /// Returns the current wake fault.
    pub fn wakes(&self) -> Wakes {
        *self.wakes.borrow()
    }

    fn send_event(&self, event: ProcessEvent) {
        // Fails only if the node's task has ended.
        let _ = self.mailbox.send(Message::Event(event));
    }

    /// Returns the current status.
    pub fn status(&self) -> NodeStatus {
        self.status.borrow().clone()
    }
}

/// The address and signal channel of a running process.
struct ProcessHandle {
    pid: Option<u32>,
    address: SocketAddr,
    signals: mpsc::UnboundedSender<Signal>,
}

struct NodeTask {
    name: String,
    launcher: Launcher,
    processes: NodeProcesses,
    waiters: Vec<Waiter>,
    handles: BTreeMap<Serial, ProcessHandle>,
    mailbox: mpsc::UnboundedSender<Message>,
    publish: watch::Sender<NodeStatus>,
}

impl NodeTask {
    async fn run(mut self, mut mail: mpsc::UnboundedReceiver<Message>) {
        while !self.processes.is_stopped() {
            let due = self.processes.deadline().map(Instant::from_std);
            let actions = tokio::select! {
                Some(message) = mail.recv() => self.handle_message(message),
                () = sleep_until(due) => {
                    let now = Instant::now();
                    if due.is_some_and(|due| now > due + MAX_TIMER_DELAY) {
                        self.processes.resume(now.into_std());
                    }
                    self.processes.tick(now.into_std())
                }
            };
            for action in actions {
                self.act(action);
            }
            self.publish.send_replace(self.status());
        }
    }

    fn handle_message(&mut self, message: Message) -> Vec<ProcessAction> {
        let event = match message {
            Message::Request(waiter) => {
                self.waiters.push(waiter);
                ProcessEvent::Request
            }
            Message::Event(event) => event,
        };
        if let ProcessEvent::Exited(serial, why) = &event {
            let pid = self.handles.remove(serial).and_then(|handle| handle.pid);
            info!(node = %self.name, pid, why, "node process exited");
        }
        self.processes.on(Instant::now().into_std(), event)
    }

    fn act(&mut self, action: ProcessAction) {
        debug!(node = %self.name, ?action, "performing lifecycle action");
        match action {
            ProcessAction::Launch(serial) => self.launch(serial),
            ProcessAction::Admit(serial) => self.admit(serial),
            ProcessAction::Refuse(refusal) => {
                warn!(node = %self.name, reason = %refusal, "refusing waiting requests");
                for waiter in self.waiters.drain(..) {
                    let _ = waiter.answer.send(Err(refusal.clone()));
                }
            }
            ProcessAction::Terminate(serial) => self.signal(serial, Signal::TERM),
            ProcessAction::Kill(serial) => self.signal(serial, Signal::KILL),
        }
    }

    fn launch(&mut self, serial: Serial) {
        if let Err(error) = self.try_launch(serial) {
            let exited = ProcessEvent::Exited(serial, error.to_string());
            let _ = self.mailbox.send(Message::Event(exited));
        }
    }

    fn try_launch(&mut self, serial: Serial) -> std::io::Result<()> {
        let port = Port::pick()?;
        let address = port.address();
        let host = env::var(HOST).unwrap_or_else(|_| "localhost".into());
        let child = self
            .launcher
            .clone()
            .env(HOST, host)
            .env("PORT", address.port())
            .env("K_SERVICE", &self.name)
            .env("K_REVISION", format!("{}-00001", self.name))
            .env("HOSTNAME", format!("{}-{serial}", self.name))
            .spawn()?;
        let pid = child.id();
        info!(node = %self.name, pid, port = address.port(), "node process started");

        let (signals, incoming) = mpsc::unbounded_channel();
        let mailbox = self.mailbox.clone();
        let report = move |event| {
            let _ = mailbox.send(Message::Event(event));
        };
        tokio::spawn(process::watch(serial, child, port, incoming, report));
        let handle = ProcessHandle {
            pid,
            address,
            signals,
        };
        self.handles.insert(serial, handle);
        Ok(())
    }

    fn admit(&mut self, serial: Serial) {
        let Some(handle) = self.handles.get(&serial) else {
            return;
        };
        for Waiter { answer, permit } in self.waiters.drain(..) {
            // If the client has disconnected, the admission is dropped, which ends the request.
            let _ = answer.send(Ok(Admission {
                address: handle.address,
                serial,
                mailbox: self.mailbox.clone(),
                _permit: permit,
            }));
        }
    }

    fn signal(&self, serial: Serial, signal: Signal) {
        if let Some(handle) = self.handles.get(&serial) {
            // Fails only if the process has exited, in which case that event is already queued.
            let _ = handle.signals.send(signal);
        }
    }

    fn status(&self) -> NodeStatus {
        let processes = self.processes.processes().iter().map(|process| {
            let handle = self.handles.get(&process.serial);
            ProcessStatus {
                serial: process.serial,
                pid: handle.and_then(|handle| handle.pid),
                address: handle.map(|handle| handle.address),
                phase: process.phase,
            }
        });
        NodeStatus {
            started: self.processes.started(),
            processes: processes.collect(),
        }
    }
}

async fn sleep_until(due: Option<Instant>) {
    match due {
        Some(due) => time::sleep_until(due).await,
        None => std::future::pending().await,
    }
}
