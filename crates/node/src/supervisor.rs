//! Drives a [`Session`] with real sockets: connects to the proxy, serves it, and reconnects.
//!
//! There is at most one connection attempt and one link at a time. Both are futures within a single
//! task, so dropping one stops it before anything else runs. As a result, no request from an old
//! link is served after a new one has been welcomed.

use std::{
    error::Error,
    future::pending,
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use infinicache_host::{clock, random, watch};
use infinicache_wire::{
    Protocols, UnknownFields, handshake::Hello, wake::Wake, wake_answer::SessionEnd,
};
use tokio::sync::Notify;
use tracing::{Instrument, info, info_span, warn};

use crate::{
    dial::{DialError, WelcomedConnection, dial},
    instance::{Identity, Instance},
    link::{Link, LinkError, Rights},
    session::{FencedError, Leader, Session},
    session_timer::sleep_or_pending,
    transfer::Transfers,
};

/// The owner of the node's link to the proxy. Shared with the wake endpoint.
#[derive(Debug)]
pub(crate) struct Supervisor {
    pub(crate) instance: Arc<Instance>,
    pub(crate) transfers: Arc<Transfers>,
    /// The address of the direct listener.
    direct: Option<SocketAddr>,
    session: Mutex<Session>,
    woken: Notify,
    /// True while there is a link to a proxy.
    linked: watch::Sender<bool>,
}

type Task<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// An attempt to connect to the proxy that sent a wake.
struct Attempt {
    wake: Wake,
    dial: Task<Result<WelcomedConnection, DialError>>,
}

/// A future that serves a link until it closes.
type Serving = Task<Result<(), LinkError>>;

impl Supervisor {
    pub(crate) fn new(instance: Arc<Instance>, direct: Option<SocketAddr>) -> Self {
        Self {
            transfers: Arc::new(Transfers::new(instance.clone())),
            instance,
            direct,
            session: Mutex::default(),
            woken: Notify::new(),
            linked: watch::Sender::new(false),
        }
    }

    /// Returns a receiver that tracks whether there is a link to a proxy.
    pub(crate) fn watch_linked(&self) -> watch::Receiver<bool> {
        self.linked.subscribe()
    }

    /// Handles a wake. Returns whether its session is already linked, and a future for its end.
    ///
    /// # Errors
    ///
    /// Fails if the sender is fenced, or if another proxy leads.
    pub(crate) fn wake(
        &self,
        wake: Wake,
    ) -> Result<(bool, impl Future<Output = SessionEnd> + Send + use<>), FencedError> {
        let lifetimes = wake.lifetimes;
        let linked = {
            let acceptor = self.instance.service.acceptor();
            self.session().on_wake(wake, &acceptor, clock::now())?
        };
        if !linked {
            self.woken.notify_one();
        }
        Ok((linked, self.instance.session_timer.begin(&lifetimes)))
    }

    /// Checks that no other leader would block `wake`, without changing any state.
    pub(crate) fn would_follow(&self, wake: &Wake) -> Result<(), FencedError> {
        let acceptor = self.instance.service.acceptor();
        self.session()
            .check_leader(wake.epoch, &acceptor, clock::now())
    }

    /// Ends each session when it is due, until the node starts shutting down.
    pub(crate) async fn end_sessions(self: Arc<Self>) {
        let ended = || {
            self.instance.service.counters.ended_sessions.inc();
        };
        self.instance
            .session_timer
            .run(&self.instance.exit.announced, ended)
            .await;
    }

    /// Keeps the node connected to the proxy that woke it, until the node exits.
    pub(crate) async fn maintain_link(self: Arc<Self>) {
        let mut attempt: Option<Attempt> = None;
        let mut link: Option<Serving> = None;
        loop {
            let next = self.next();
            // Cancel the attempt if its wake is no longer the one to dial.
            attempt = attempt.filter(|attempt| {
                let dialled = next.as_ref().map(|(wake, _)| wake);
                dialled == Some(&attempt.wake)
            });
            let due = next.as_ref().map(|&(_, due)| due);
            tokio::select! {
                // A busy link never yields, so check the rare events first.
                biased;
                () = self.instance.exit.now.cancelled(), if link.is_none() => return,
                () = self.woken.notified() => {}
                dialled = await_or_pending(attempt.as_mut().map(|attempt| &mut attempt.dial)) => {
                    let wake = attempt.take().map(|attempt| attempt.wake);
                    if wake != self.next().map(|(wake, _)| wake) {
                        continue;
                    }
                    match dialled {
                        Ok(dialled) => self.on_welcome(dialled, &mut link),
                        Err(error) => self.on_failure(&error),
                    }
                }
                () = sleep_or_pending(due), if attempt.is_none() => {
                    attempt = next.map(|(wake, _)| self.dial(wake));
                }
                over = await_or_pending(link.as_mut()) => match over {
                    Ok(()) => return,
                    Err(error) => {
                        link = None;
                        self.on_link_lost(&error);
                    }
                },
            }
        }
    }

    fn next(&self) -> Option<(Wake, Instant)> {
        let session = self.session();
        session.next().map(|(wake, due)| (wake.clone(), due))
    }

    fn dial(self: &Arc<Self>, wake: Wake) -> Attempt {
        let supervisor = Arc::clone(self);
        let mut hello = self.hello(&wake);
        let is_encrypted = !wake.encrypt_links.is_off();
        let proxy = wake.proxy.clone();
        let dial = Box::pin(async move {
            if is_encrypted {
                let fingerprint = supervisor.instance.links.fingerprint();
                hello.fingerprint = Some(fingerprint.map_err(DialError::Key)?.to_owned());
            }
            dial(
                &proxy,
                hello,
                supervisor.direct,
                &supervisor.instance.identity.secret,
            )
            .await
        });
        Attempt { wake, dial }
    }

    fn hello(&self, wake: &Wake) -> Hello {
        let Identity {
            name,
            instance,
            pod,
            host,
            zone,
            secret: _,
        } = &self.instance.identity;
        let leader = self.session().leader();
        Hello {
            protocols: Protocols::OURS,
            node: name.clone(),
            instance: *instance,
            session: wake.session.clone(),
            pod: pod.clone(),
            host: host.clone(),
            zone: zone.clone(),
            capacity: self.instance.service.capacity(),
            memory: self.instance.service.disk.as_ref().map(|disk| disk.memory),
            used: self.instance.service.used(),
            direct: String::new(),
            epoch: leader.epoch,
            run: leader.run,
            removed: Some(self.instance.service.removed.load(Relaxed)),
            // The replies of a disk node come one by one, as its writes finish.
            batches: self.instance.service.disk.is_none(),
            later: UnknownFields::new(),
            proof: String::new(),
            fingerprint: None,
        }
    }

    /// Replaces the current link, if the node may follow the proxy that welcomed it.
    fn on_welcome(self: &Arc<Self>, dialled: WelcomedConnection, link: &mut Option<Serving>) {
        let WelcomedConnection {
            stream,
            decoder,
            welcome,
        } = dialled;
        let before = self.session().leader().epoch;
        let outcome = {
            let acceptor = self.instance.service.acceptor();
            let mut session = self.session();
            let (epoch, run) = (welcome.epoch, welcome.run);
            session.on_welcome(Leader { epoch, run }, &acceptor, clock::now())
        };
        let wake = match outcome {
            Ok(wake) => wake,
            Err(fenced) => return self.on_failure(&fenced),
        };
        let Some(Wake { proxy, session, .. }) = wake else {
            return;
        };

        // The welcome grants a lease, which the proxy relies on from now on.
        let lease = Duration::from_millis(welcome.lease_ms.into());
        let service = &self.instance.service;
        service
            .acceptor()
            .on_welcome(welcome.epoch, lease, clock::now());
        let replaced = link.take().is_some();
        self.instance
            .encrypt_links
            .send_replace(welcome.encrypt_links);
        let dropped_bytes = if welcome.fresh { service.used() } else { 0 };
        if welcome.epoch > before {
            // A new leader restarts its commit counter.
            service.removed.store(0, Relaxed);
        }
        if welcome.fresh {
            service.clear();
        } else if welcome.epoch > before {
            service.begin_epoch(clock::now(), welcome.epoch);
        }
        service.counters.links.inc();
        let span = info_span!("link", %proxy, %session);
        info!(
            parent: &span,
            member = %welcome.member,
            epoch = welcome.epoch,
            replaced,
            encrypted = stream.binding.is_some(),
            dropped_bytes,
            "connected to proxy"
        );

        let supervisor = Arc::clone(self);
        let serving = async move {
            Link::new(stream, decoder, Rights::Proxy)
                .serve(&supervisor.instance, &supervisor.transfers)
                .await
        };
        *link = Some(Box::pin(serving.instrument(span)));
        self.linked.send_replace(true);
    }

    fn on_failure(&self, error: &(dyn Error + 'static)) {
        let is_abandoned = {
            let acceptor = self.instance.service.acceptor();
            self.session().abandon_candidate(&acceptor, clock::now())
        };
        if is_abandoned {
            info!(
                error,
                "failed to connect to a candidate; staying with the leader"
            );
        } else if self.session().on_failure(clock::now(), random()) {
            self.instance.service.counters.redials.inc();
            warn!(error, "failed to connect to proxy; retrying");
        } else {
            warn!(
                error,
                "failed to connect to proxy; giving up until the next wake"
            );
        }
    }

    fn on_link_lost(&self, error: &(dyn Error + 'static)) {
        warn!(error, "lost connection to proxy");
        self.linked.send_replace(false);
        self.instance.service.counters.lost_links.inc();
        self.instance.service.counters.redials.inc();
        self.session().on_link_lost(clock::now(), random());
    }

    fn session(&self) -> MutexGuard<'_, Session> {
        self.session.lock().expect("session lock is poisoned")
    }
}

async fn await_or_pending<T>(task: Option<&mut Task<T>>) -> T {
    match task {
        Some(task) => task.await,
        None => pending().await,
    }
}

/// Returns a random number for jitter. Falls back to 0, which only disables the jitter.
fn random() -> u64 {
    random::u64().unwrap_or(0)
}
