//! The client ports of one proxy of a cache that can hibernate.
//!
//! `up` keeps the ports open and shares the listeners with the proxy. The proxy accepts connections
//! only while it is ready and not about to stop. At all other times a [doorman](infinicache_doorman)
//! accepts them, answers probes, and holds other clients until the proxy is ready.

use std::{
    io,
    net::{SocketAddr, TcpListener},
    os::fd::OwnedFd,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result};
use futures_util::future::BoxFuture;
use infinicache_doorman::{Door, Lobby, Login, Sleeper};
use infinicache_socket::{
    Keepalive, Listener, adopt,
    shared::{self, AcceptControl},
};
use tokio::{
    sync::watch,
    time::{self, Instant},
};
use tokio_util::task::AbortOnDropHandle;

use super::plan::reachable;

/// How long a proxy may take to acknowledge that it has stopped accepting.
const ACK_TIMEOUT: Duration = Duration::from_secs(5);

/// The doorman state that the ports of all proxies share.
pub(super) struct Doorman {
    pub(super) lobby: Lobby,
    /// The number of ports at which clients wait for a proxy.
    pub(super) waiting: watch::Sender<usize>,
    /// True if clients must authenticate; `None` if the cache has no user file.
    pub(super) requires_password: Option<watch::Receiver<bool>>,
}

/// The client ports of one proxy.
pub(super) struct HeldPorts {
    listeners: Vec<TcpListener>,
    /// The time since which the proxy accepts connections; `None` while the doorman does.
    served_since: watch::Sender<Option<Instant>>,
    /// The channel to the latest proxy process.
    control: Option<AcceptControl>,
    _doors: Vec<AbortOnDropHandle<()>>,
}

impl HeldPorts {
    /// Binds the plain port and the TLS port, and lets the doorman accept on them.
    ///
    /// # Errors
    ///
    /// If a port is in use.
    pub(super) fn bind(
        plain: Option<SocketAddr>,
        tls: Option<SocketAddr>,
        doorman: &Doorman,
    ) -> Result<Self> {
        let served_since = watch::Sender::new(None);
        let (mut listeners, mut doors) = (Vec::new(), Vec::new());
        for (address, login, requires_password) in [
            (plain, Login::Open, doorman.requires_password.clone()),
            (tls, Login::Tls, None),
        ] {
            let Some(address) = address else { continue };
            let listener = TcpListener::bind(address);
            let listener = listener.with_context(|| format!("cannot listen on {address}"))?;
            let port = ProxyPort {
                address: reachable(address),
                served_since: served_since.subscribe(),
                waiting: doorman.waiting.clone(),
            };
            let door = Door::new(Arc::new(port), login, &doorman.lobby);
            let same = adopt(listener.try_clone()?, Keepalive::INTERNAL)?;
            let attending = run_doorman(door, same, served_since.subscribe(), requires_password);
            doors.push(AbortOnDropHandle::new(tokio::spawn(attending)));
            listeners.push(listener);
        }
        Ok(Self {
            listeners,
            served_since,
            control: None,
            _doors: doors,
        })
    }

    /// Shares the listeners with a new proxy process. Returns its standard input.
    pub(super) fn share(&mut self) -> io::Result<OwnedFd> {
        let (control, stdin) = shared::share(&self.listeners)?;
        self.control = Some(control);
        Ok(stdin)
    }

    /// Returns the time since which the proxy accepts connections, if it does.
    pub(super) fn served_since(&self) -> Option<Instant> {
        *self.served_since.borrow()
    }

    /// Lets the proxy accept instead of the doorman, and passes the waiting clients on to it.
    pub(super) async fn hand_to_proxy(&mut self) {
        if let Some(control) = &mut self.control
            && control.set_accepting(true).await.is_ok()
        {
            self.served_since.send_replace(Some(Instant::now()));
        }
    }

    /// Lets the doorman accept. Returns whether the proxy is known to have stopped accepting.
    pub(super) async fn hand_to_doorman(&mut self) -> bool {
        self.served_since.send_replace(None);
        let Some(control) = &mut self.control else {
            return true;
        };
        // An error means that the proxy has exited.
        let acknowledged = time::timeout(ACK_TIMEOUT, control.set_accepting(false)).await;
        acknowledged.is_ok()
    }
}

/// Accepts clients at `door` whenever the proxy does not.
async fn run_doorman(
    door: Door,
    listener: Listener,
    mut served_since: watch::Receiver<Option<Instant>>,
    mut requires_password: Option<watch::Receiver<bool>>,
) {
    while served_since.wait_for(Option::is_none).await.is_ok() {
        if let Some(required) = &mut requires_password {
            let is_required = *required.borrow_and_update();
            door.set_login(if is_required {
                Login::Required
            } else {
                Login::Open
            });
        }
        let users_changed = async { requires_password.as_mut()?.changed().await.ok() };
        tokio::select! {
            // First, so that the doorman does not accept its own connections to the proxy.
            biased;
            _ = served_since.wait_for(Option::is_some) => {}
            Some(()) = users_changed => {}
            () = door.open(&listener) => {}
        }
    }
}

/// One port of a proxy, as the doorman sees it.
struct ProxyPort {
    address: SocketAddr,
    served_since: watch::Receiver<Option<Instant>>,
    waiting: watch::Sender<usize>,
}

impl Sleeper for ProxyPort {
    fn wake(&self) -> BoxFuture<'_, Result<SocketAddr>> {
        Box::pin(async {
            let _waiting = Waiting::begin(&self.waiting);
            self.served_since.clone().wait_for(Option::is_some).await?;
            Ok(self.address)
        })
    }
}

/// Counts a port as one with waiting clients until it is dropped.
struct Waiting<'a>(&'a watch::Sender<usize>);

impl<'a> Waiting<'a> {
    fn begin(count: &'a watch::Sender<usize>) -> Self {
        count.send_modify(|count| *count += 1);
        Self(count)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}
