//! Encrypted links between the processes of a pool: TLS 1.3 without certificates.
//!
//! The server presents a raw public key (RFC 7250) that lasts as long as its process. TLS alone
//! therefore authenticates nobody. A client either knows the key's fingerprint, or both ends prove
//! the pool's secret over the session's [`Binding`] before they trust the link.
//!
//! A port serves plain and encrypted links, and tells them apart by their first bytes.
//!
//! rustls performs the handshake, and `records` the rest.

mod handshake;
mod key;

use std::{
    io,
    net::Ipv4Addr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use tokio::time;
use tokio_rustls::rustls::{
    CipherSuite, ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection,
    client::Resumption, crypto::CryptoProvider, server::AlwaysResolvesServerRawPublicKeys,
    version::TLS13,
};

use self::{handshake::TrafficSecrets, key::KeyVerifier};
use crate::{
    Stream,
    maybe_tls::{MaybeTlsReader, MaybeTlsWriter, plain},
    tls,
};

/// The first bytes of a `ClientHello`. As the start of a frame they would announce over 64 KiB,
/// which no handshake has, and no Redis command starts with them.
const TLS_START: [u8; 3] = [0x16, 3, 1];

/// The protocol name, which distinguishes a link from other TLS connections.
const ALPN: &[u8] = b"infinicache-link";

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
        let secrets = Arc::new(TrafficSecrets::default());
        let mut config = client_config(verifier)?;
        config.key_log = secrets.clone();
        // An IP address is not sent to the server, and the verifier ignores it.
        let name = Ipv4Addr::UNSPECIFIED.into();
        let session = ClientConnection::new(config.into(), name).map_err(io::Error::other)?;
        Box::pin(Self::encrypted(stream, session.into(), &secrets)).await
    }

    async fn encrypted(
        stream: Stream,
        session: Connection,
        secrets: &TrafficSecrets,
    ) -> io::Result<Self> {
        let (reader, writer, binding) = handshake::complete(stream, session, secrets).await?;
        Ok(Self {
            reader: MaybeTlsReader::Link(reader.into()),
            writer: MaybeTlsWriter::Link(writer.into()),
            binding: Some(binding),
        })
    }
}

/// Returns the algorithms of links. Every release prefers this cipher.
fn provider() -> Arc<CryptoProvider> {
    let mut provider = Arc::unwrap_or_clone(tls::provider());
    provider
        .cipher_suites
        .retain(|suite| suite.suite() == CipherSuite::TLS13_AES_128_GCM_SHA256);
    provider.into()
}

fn client_config(verifier: KeyVerifier) -> io::Result<ClientConfig> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    config.alpn_protocols = vec![ALPN.into()];
    config.resumption = Resumption::disabled();
    config.enable_secret_extraction = true;
    Ok(config)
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
        let secrets = Arc::new(TrafficSecrets::default());
        let mut config = ServerConfig::clone(&self.identity()?.config);
        config.key_log = secrets.clone();
        let session = ServerConnection::new(config.into()).map_err(io::Error::other)?;
        Box::pin(LinkStream::encrypted(stream, session.into(), &secrets)).await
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
        config.enable_secret_extraction = true;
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
