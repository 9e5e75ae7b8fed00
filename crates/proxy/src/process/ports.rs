//! The ports of the process.

use std::{io, net::SocketAddr, os::fd::AsFd, sync::Arc};

use anyhow::Context;
use infinicache_socket::{Keepalive, Listener, client_listener::ClientListener, shared};

use crate::{certificate::Certificate, config::Config};

/// Ports that are bound. They close when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Ports {
    /// Where Redis clients connect: plain, and under TLS.
    pub redis: Vec<ClientListener>,
    /// Where operators look.
    pub admin: Arc<Listener>,
    /// The certificate of the TLS port, if there is one.
    pub certificate: Option<Certificate>,
}

/// Where nodes dial, while a proxy may lead them.
pub(super) struct NodePort {
    pub(super) listener: Listener,
    /// `host:port` that nodes dial.
    pub(super) advertise: String,
}

impl NodePort {
    pub(super) async fn bind(config: &Config) -> anyhow::Result<Self> {
        let listener = bind(config.node_listen, Keepalive::INTERNAL).await?;
        let advertise = match &config.advertise {
            Some(advertise) => advertise.clone(),
            None => listener.local_addr()?.to_string(),
        };
        Ok(Self {
            listener,
            advertise,
        })
    }
}

impl Ports {
    /// Binds those of `config`. Peers come in by the plain port, also if no one else may.
    ///
    /// # Errors
    ///
    /// If one cannot be bound, or the certificate of the TLS port cannot be used.
    pub async fn bind(config: &Config, has_peers: bool) -> anyhow::Result<Self> {
        let tls = config.last_good.tls(&config.tls)?;
        let keepalive = Keepalive::after(config.tcp_keepalive);
        // The plain port comes first. With --tls-only it is not shared.
        let mut shared = Vec::new().into_iter();
        if config.listen_shared {
            let stdin = io::stdin().as_fd().try_clone_to_owned()?;
            let received = shared::receive(stdin, keepalive);
            shared = received
                .context("no listeners on standard input")?
                .into_iter();
        }
        let mut redis = Vec::new();
        let is_for_peers = config.tls.tls_only;
        if has_peers || !is_for_peers {
            let entrance = if !is_for_peers && let Some(entrance) = shared.next() {
                entrance
            } else if config.listen_inherited {
                let inherited = infinicache_socket::inherit(keepalive);
                Arc::new(inherited.context("standard input is no listener")?).into()
            } else {
                Arc::new(bind(config.listen, keepalive).await?).into()
            };
            redis.push(ClientListener {
                is_for_peers,
                ..entrance
            });
        }
        if let Some(port) = config.tls.tls_port {
            let address = SocketAddr::new(config.listen.ip(), port);
            let entrance = match shared.next() {
                Some(entrance) => entrance,
                None => Arc::new(bind(address, keepalive).await?).into(),
            };
            redis.push(ClientListener {
                tls: tls.clone(),
                ..entrance
            });
        }
        let admin = bind(config.admin_listen, Keepalive::INTERNAL).await?;
        Ok(Self {
            redis,
            admin: Arc::new(admin),
            certificate: tls.map(Certificate::new),
        })
    }

    /// Returns the port for TLS clients, if there is one.
    ///
    /// # Errors
    ///
    /// If the system cannot report the listener's address.
    pub fn tls_port(&self) -> io::Result<Option<u16>> {
        let tls = self.redis.iter().find(|it| it.tls.is_some());
        tls.map(|it| Ok(it.listener.local_addr()?.port()))
            .transpose()
    }
}

async fn bind(address: SocketAddr, keepalive: Keepalive) -> anyhow::Result<Listener> {
    let listener = infinicache_socket::listen(address, keepalive).await;
    listener.with_context(|| format!("cannot listen on {address}"))
}
