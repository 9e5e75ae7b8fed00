//! Encrypted links between the processes of a pool: TLS 1.3 without certificates.
//!
//! The server presents a raw public key (RFC 7250) that lasts as long as its process. TLS alone
//! therefore authenticates nobody. A client either knows the key's fingerprint, or both ends prove
//! the pool's secret over the session's [`Binding`] before they trust the link.
//!
//! A port serves plain and encrypted links, and tells them apart by their first bytes.

mod key;

use std::{
    io,
    net::Ipv4Addr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use tokio::time;
use tokio_rustls::{
    TlsAcceptor, TlsConnector, TlsStream,
    rustls::{
        ClientConfig, ConnectionCommon, ServerConfig, client::Resumption,
        server::AlwaysResolvesServerRawPublicKeys, version::TLS13,
    },
};

use self::key::KeyVerifier;
use crate::{
    Stream,
    maybe_tls::{MaybeTlsReader, MaybeTlsWriter, encrypted, plain},
    read_ahead::ReadAhead,
    tls::provider,
};

/// The first bytes of a `ClientHello`. As the start of a frame they would announce over 64 KiB,
/// which no handshake has, and no Redis command starts with them.
const TLS_START: [u8; 3] = [0x16, 3, 1];

/// The protocol name, which distinguishes a link from other TLS connections.
const ALPN: &[u8] = b"infinicache-link";

/// The exporter label for channel bindings, from RFC 9266.
const BINDING_LABEL: &[u8] = b"EXPORTER-Channel-Binding";

/// The most bytes that are encrypted for one write: half of a unit, and its header.
const WRITE_BYTES: usize = 132 << 10;

/// The delay before peeking again at a connection that has sent only part of [`TLS_START`].
const PEEK_INTERVAL: Duration = Duration::from_millis(20);

/// A value that only the two ends of one TLS session share. A relay that terminates TLS has a
/// different one on each side.
pub type Binding = [u8; 32];

/// A plain or encrypted link.
#[derive(Debug)]
pub struct LinkStream {
    /// The read half.
    pub reader: MaybeTlsReader,
    /// The write half.
    pub writer: MaybeTlsWriter,
    /// The binding of the TLS session, if the link is encrypted.
    pub binding: Option<Binding>,
}

impl LinkStream {
    /// Uses `stream` without encryption.
    pub fn plain(stream: Stream) -> Self {
        let (reader, writer) = plain(stream);
        Self {
            reader,
            writer,
            binding: None,
        }
    }

    /// Performs the client handshake with the owner of the key with `fingerprint`. There is no
    /// timeout.
    ///
    /// # Errors
    ///
    /// Fails if the handshake fails or the server has another key.
    pub async fn connect_pinned(stream: Stream, fingerprint: &str) -> io::Result<Self> {
        Self::connect(stream, KeyVerifier::Pinned(fingerprint.to_owned())).await
    }

    /// Performs the client handshake with any server. The caller must then verify a proof over the
    /// binding. There is no timeout.
    ///
    /// # Errors
    ///
    /// Fails if the handshake fails.
    pub async fn connect_unverified(stream: Stream) -> io::Result<Self> {
        Self::connect(stream, KeyVerifier::Any).await
    }

    async fn connect(stream: Stream, verifier: KeyVerifier) -> io::Result<Self> {
        let connector = TlsConnector::from(client_config(verifier)?);
        // An IP address is not sent to the server, and the verifier ignores it.
        let name = Ipv4Addr::UNSPECIFIED.into();
        let mut stream = Box::pin(connector.connect(name, ReadAhead::new(stream))).await?;
        let binding = prepare(stream.get_mut().1)?;
        Ok(Self::encrypted(stream.into(), binding))
    }

    fn encrypted(stream: TlsStream<ReadAhead>, binding: Binding) -> Self {
        let (reader, writer) = encrypted(stream);
        Self {
            reader,
            writer,
            binding: Some(binding),
        }
    }
}

fn client_config(verifier: KeyVerifier) -> io::Result<Arc<ClientConfig>> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    config.alpn_protocols = vec![ALPN.into()];
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

/// Prepares an established session for units, and returns its binding.
fn prepare<Side>(session: &mut ConnectionCommon<Side>) -> io::Result<Binding> {
    session.set_buffer_limit(Some(WRITE_BYTES));
    let binding = session.export_keying_material(Binding::default(), BINDING_LABEL, None);
    binding.map_err(io::Error::other)
}

/// The accepting end of links. It generates its key on first use.
#[derive(Debug, Default)]
pub struct LinkServer(OnceLock<Identity>);

#[derive(Debug)]
struct Identity {
    config: Arc<ServerConfig>,
    fingerprint: String,
}

impl LinkServer {
    /// Returns the SHA-256 of the server's public key, in hexadecimal.
    ///
    /// # Errors
    ///
    /// Fails if the key cannot be generated.
    pub fn fingerprint(&self) -> io::Result<&str> {
        Ok(&self.identity()?.fingerprint)
    }

    /// Waits for the client's first bytes, and performs the server handshake if they start one.
    /// There is no timeout.
    ///
    /// # Errors
    ///
    /// Fails if the connection or the handshake fails.
    pub async fn accept(&self, stream: Stream) -> io::Result<LinkStream> {
        if !starts_handshake(&stream).await? {
            return Ok(LinkStream::plain(stream));
        }
        let acceptor = TlsAcceptor::from(self.identity()?.config.clone());
        let mut stream = Box::pin(acceptor.accept(ReadAhead::new(stream))).await?;
        let binding = prepare(stream.get_mut().1)?;
        Ok(LinkStream::encrypted(stream.into(), binding))
    }

    fn identity(&self) -> io::Result<&Identity> {
        if let Some(identity) = self.0.get() {
            return Ok(identity);
        }
        let key = key::generate()?;
        let fingerprint = key::fingerprint(&key.cert[0]);
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(io::Error::other)?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(key.into())));
        config.alpn_protocols = vec![ALPN.into()];
        config.send_tls13_tickets = 0;
        Ok(self.0.get_or_init(|| Identity {
            config: Arc::new(config),
            fingerprint,
        }))
    }
}

/// Returns whether the first bytes of a connection are the handshake of an encrypted link.
pub fn is_handshake(received: &[u8]) -> bool {
    received.starts_with(&TLS_START) && received.windows(ALPN.len()).any(|it| it == ALPN)
}

async fn starts_handshake(stream: &Stream) -> io::Result<bool> {
    loop {
        let mut first = [0; TLS_START.len()];
        let count = stream.peek(&mut first).await?;
        if count == 0 || count == first.len() || !TLS_START.starts_with(&first[..count]) {
            return Ok(first == TLS_START);
        }
        time::sleep(PEEK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests;
