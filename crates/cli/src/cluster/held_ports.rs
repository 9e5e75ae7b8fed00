//! The client ports that `up` keeps open and shares with its proxies: those for S3 and the mirrors,
//! and those for Redis if the cache can hibernate.
//!
//! A proxy accepts connections only while it is ready and not about to stop. While none does, a
//! [doorman](infinicache_doorman) accepts them, answers probes, and holds other clients.

use std::{
    io,
    net::{SocketAddr, TcpListener},
    os::fd::OwnedFd,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result};
use futures_util::future::BoxFuture;
use infinicache_daemon::files;
use infinicache_doorman::{Door, HttpApi, Lobby, Login, Sleeper};
use infinicache_socket::{
    Keepalive, Listener, adopt,
    shared::{self, AcceptControl, PortRole},
};
use tokio::{
    sync::watch,
    time::{self, Instant},
};
use tokio_util::task::AbortOnDropHandle;

use super::own_address::reachable;

/// How long a proxy may take to acknowledge that it has stopped accepting.
const ACK_TIMEOUT: Duration = Duration::from_secs(5);

/// The doorman's connection limit across all ports, which equals a proxy's default limit.
const MAX_CONNECTIONS: u32 = 10_000;

/// Open files that are reserved for the activator, or half of the limit if that is less.
const RESERVED_FILES: u64 = 1024;

/// The doorman state that all ports share.
pub(super) struct Doorman {
    lobby: Lobby,
    /// The number of ports at which clients wait for a proxy.
    waiting: watch::Sender<usize>,
    /// True if clients must authenticate; `None` if the cache has no user file.
    requires_password: Option<watch::Receiver<bool>>,
}

impl Doorman {
    pub(super) fn new(requires_password: Option<watch::Receiver<bool>>) -> Self {
        let limit = connection_limit(files::limit());
        Self {
            lobby: Lobby::new(limit, limit),
            waiting: watch::Sender::new(0),
            requires_password,
        }
    }

    /// Waits until it holds a client.
    pub(super) async fn until_needed(&self) {
        // `self` owns the sender, so this cannot fail.
        let _ = self.waiting.subscribe().wait_for(|ports| *ports > 0).await;
    }

    /// Binds `ports`, and accepts on them until a proxy does.
    ///
    /// # Errors
    ///
    /// If a port is in use.
    pub(super) fn bind(&self, ports: &[(PortRole, SocketAddr)]) -> Result<PortGroup> {
        let mut group = PortGroup {
            listeners: Vec::new(),
            proxies: watch::Sender::new(0),
            doors: Vec::new(),
        };
        for &(role, address) in ports {
            let listener = TcpListener::bind(address);
            let listener = listener.with_context(|| format!("cannot listen on {address}"))?;
            let port = Arc::new(ProxyPort {
                address: reachable(address),
                proxies: group.proxies.subscribe(),
                waiting: self.waiting.clone(),
            });
            let door = match role {
                PortRole::Redis => Door::new(port, Login::Open, &self.lobby),
                PortRole::RedisTls => Door::new(port, Login::Tls, &self.lobby),
                PortRole::S3 => Door::http(port, HttpApi::S3, &self.lobby),
                PortRole::Mirror => Door::http(port, HttpApi::Mirror, &self.lobby),
            };
            let requires_password = self.requires_password.clone();
            let requires_password = requires_password.filter(|_| role == PortRole::Redis);
            let same = adopt(listener.try_clone()?, Keepalive::INTERNAL)?;
            let attending = run_doorman(door, same, group.proxies.subscribe(), requires_password);
            group
                .doors
                .push(AbortOnDropHandle::new(tokio::spawn(attending)));
            group.listeners.push((role, listener));
        }
        Ok(group)
    }
}

/// Returns the doorman's connection limit. A forwarded connection needs two file descriptors.
fn connection_limit(open_files: u64) -> u32 {
    let available = open_files - RESERVED_FILES.min(open_files / 2);
    u32::try_from(available / 2).map_or(MAX_CONNECTIONS, |it| it.min(MAX_CONNECTIONS))
}

/// Ports on which the same proxies accept connections.
pub(super) struct PortGroup {
    listeners: Vec<(PortRole, TcpListener)>,
    /// The number of proxies that accept. The doorman does while it is 0.
    proxies: watch::Sender<usize>,
    doors: Vec<AbortOnDropHandle<()>>,
}

/// The held ports of one proxy.
pub(super) struct HeldPorts {
    /// Its own ports, and those that all proxies have in common.
    groups: [Arc<PortGroup>; 2],
    /// The time since which the proxy accepts connections, if it does.
    served_since: Option<Instant>,
    /// The channel to the latest proxy process.
    control: Option<AcceptControl>,
}

impl HeldPorts {
    /// Combines a proxy's `own` ports with the `common` ones. Returns `None` if there are none.
    pub(super) fn new(own: PortGroup, common: Arc<PortGroup>) -> Option<Self> {
        let groups = [Arc::new(own), common];
        let has_ports = groups.iter().any(|it| !it.listeners.is_empty());
        has_ports.then_some(Self {
            groups,
            served_since: None,
            control: None,
        })
    }

    /// Shares the listeners with a new proxy process. Returns its standard input.
    pub(super) fn share(&mut self) -> io::Result<OwnedFd> {
        let listeners = self.groups.iter().flat_map(|it| &it.listeners);
        let (control, stdin) = shared::share(listeners.map(|(role, it)| (*role, it)))?;
        self.control = Some(control);
        Ok(stdin)
    }

    /// Returns the time since which the proxy accepts connections, if it does.
    pub(super) fn served_since(&self) -> Option<Instant> {
        self.served_since
    }

    /// Lets the proxy accept instead of the doorman, and passes the waiting clients on to it.
    pub(super) async fn hand_to_proxy(&mut self) {
        if let Some(control) = &mut self.control
            && control.set_accepting(true).await.is_ok()
            && self.served_since.replace(Instant::now()).is_none()
        {
            for group in &self.groups {
                group.proxies.send_modify(|count| *count += 1);
            }
        }
    }

    /// Leaves the ports to the other proxies and the doorman. Returns whether the proxy is known to
    /// have stopped accepting.
    pub(super) async fn hand_to_doorman(&mut self) -> bool {
        if self.served_since.take().is_some() {
            for group in &self.groups {
                group.proxies.send_modify(|count| *count -= 1);
            }
        }
        let Some(control) = &mut self.control else {
            return true;
        };
        // An error means that the proxy has exited.
        let acknowledged = time::timeout(ACK_TIMEOUT, control.set_accepting(false)).await;
        acknowledged.is_ok()
    }
}

/// Accepts clients at `door` whenever no proxy does.
async fn run_doorman(
    door: Door,
    listener: Listener,
    mut proxies: watch::Receiver<usize>,
    mut requires_password: Option<watch::Receiver<bool>>,
) {
    while proxies.wait_for(|it| *it == 0).await.is_ok() {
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
            _ = proxies.wait_for(|it| *it > 0) => {}
            Some(()) = users_changed => {}
            () = door.open(&listener) => {}
        }
    }
}

/// One port, as the doorman sees it.
struct ProxyPort {
    address: SocketAddr,
    proxies: watch::Receiver<usize>,
    waiting: watch::Sender<usize>,
}

impl Sleeper for ProxyPort {
    fn wake(&self) -> BoxFuture<'_, Result<SocketAddr>> {
        Box::pin(async {
            let _waiting = Waiting::begin(&self.waiting);
            self.proxies.clone().wait_for(|it| *it > 0).await?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_limit_reserves_descriptors() {
        let limits = [1024, 4096, 524_288, u64::MAX].map(connection_limit);
        assert_eq!(limits, [256, 1536, 10_000, 10_000]);
    }
}
