//! Decides whether a connection is protected well enough for a proxy or front.

use infinicache_socket::{client_listener::ClientStream, link::Binding, maybe_tls::MaybeTlsReader};
use prometheus_client::metrics::gauge::Gauge;

use crate::{error_reply::ErrorReply, settings::PlainAccess, stats::metrics::Metrics};

/// The reply on a plain connection that `--encrypt-links=require` forbids.
pub(crate) const UNENCRYPTED: &str = "ERR this cache requires encrypted links: connect to its TLS \
    port, or give this proxy or front the pool secret and --encrypt-links";

/// The protection of a connection.
#[derive(Debug, Default)]
pub(crate) enum Transport {
    /// It uses the proxy's certificate, or stays within the process.
    #[default]
    Verified,
    /// An encrypted link, on which both ends must prove the secret.
    Link(Binding),
    /// It is plain, and only for clients.
    PlainForClients,
    /// It is plain, and counts among the `peers` once a proxy or front uses it.
    Plain { peers: Gauge, is_counted: bool },
}

impl Transport {
    /// Returns the protection of `stream`, or `None` if nobody may use it.
    pub(crate) fn of(
        stream: &ClientStream,
        access: PlainAccess,
        metrics: &Metrics,
    ) -> Option<Self> {
        if !matches!(stream.reader, MaybeTlsReader::Plain(_)) {
            return Some(stream.binding.map_or(Self::Verified, Self::Link));
        }
        match access {
            PlainAccess::Everyone => Some(Self::Plain {
                peers: metrics.plain_peers.clone(),
                is_counted: false,
            }),
            PlainAccess::Clients => Some(Self::PlainForClients),
            PlainAccess::Nobody => None,
        }
    }

    pub(super) fn binding(&self) -> Option<Binding> {
        match self {
            Self::Link(binding) => Some(*binding),
            _ => None,
        }
    }

    /// Fails unless a proxy or front may use the connection.
    pub(super) fn check_peer(&self) -> Result<(), ErrorReply> {
        match self {
            Self::PlainForClients => Err(ErrorReply::text(UNENCRYPTED)),
            _ => Ok(()),
        }
    }

    /// Records that an authenticated proxy or front uses the connection.
    pub(super) fn count_peer(&mut self) {
        if let Self::Plain { peers, is_counted } = self
            && !std::mem::replace(is_counted, true)
        {
            peers.inc();
        }
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        if let Self::Plain { peers, is_counted } = self
            && *is_counted
        {
            peers.dec();
        }
    }
}
