//! TLS servers and clients, configured from PEM files.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use infinicache_host::{boxed, text::ensure_complete};
use parking_lot::{Mutex, RwLock};
use tokio_rustls::{
    TlsAcceptor, TlsStream,
    rustls::{
        ClientConfig, RootCertStore, ServerConfig,
        crypto::{CryptoProvider, ring},
        pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
        server::WebPkiClientVerifier,
    },
};

pub use crate::validity::Validity;
use crate::{
    Stream,
    common_name::common_name,
    maybe_tls::{MaybeTlsReader, MaybeTlsWriter, encrypted},
    read_ahead::ReadAhead,
};

/// The certificate files and client authentication settings of a TLS server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerIdentity {
    /// The certificate chain, starting with the server's certificate.
    pub certificates: PathBuf,
    /// The private key of the server's certificate.
    pub key: PathBuf,
    /// The CAs for client certificates. If `None`, clients are not asked for certificates.
    pub clients: Option<ClientAuthorities>,
}

/// The settings for verifying client certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientAuthorities {
    /// The file with the CA certificates.
    pub file: PathBuf,
    /// True if every client must present a certificate.
    pub is_required: bool,
    /// True if the common name of a client's certificate is its user name.
    pub names_users: bool,
}

/// A TLS acceptor whose certificates can be reloaded.
#[derive(Debug)]
pub struct TlsServer {
    identity: ServerIdentity,
    /// The file contents that were last loaded.
    seen: Mutex<Vec<Vec<u8>>>,
    loaded: RwLock<Loaded>,
}

/// The active configuration of a server.
#[derive(Debug)]
struct Loaded {
    config: Arc<ServerConfig>,
    validity: Option<Validity>,
}

impl TlsServer {
    /// Loads the files of `identity`. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if a file is unreadable or invalid.
    pub fn new(identity: ServerIdentity) -> io::Result<Self> {
        let files = identity.read()?;
        let loaded = identity.load(&files)?;
        Ok(Self {
            identity,
            seen: Mutex::new(files),
            loaded: RwLock::new(loaded),
        })
    }

    /// Makes [`Self::refresh`] read the files of `identity` from now on.
    #[must_use]
    pub fn reloading_from(self, identity: ServerIdentity) -> Self {
        Self { identity, ..self }
    }

    /// Returns the validity period of the certificate chain in use, if its dates can be parsed.
    pub fn validity(&self) -> Option<Validity> {
        self.loaded.read().validity
    }

    /// Reloads the files for future connections, and returns whether they changed. Blocks on disk
    /// I/O.
    ///
    /// # Errors
    ///
    /// Fails, and keeps the current configuration, if a file is unreadable or invalid.
    pub fn refresh(&self) -> io::Result<bool> {
        let mut seen = self.seen.lock();
        let files = self.identity.read()?;
        if *seen == files {
            return Ok(false);
        }
        let loaded = self.identity.load(&files)?;
        // The PEM parser ignores a certificate that is cut off within its first line.
        for ((path, text), previous) in self.identity.files().zip(&files).zip(&*seen) {
            ensure_complete(text, previous).map_err(|error| invalid_file(path, error))?;
        }
        *seen = files;
        *self.loaded.write() = loaded;
        Ok(true)
    }

    /// Performs the server handshake. Returns the connection's halves, and the user name from the
    /// client's certificate if there is one. There is no timeout.
    ///
    /// # Errors
    ///
    /// Fails if the handshake or client authentication fails.
    pub async fn accept(
        &self,
        stream: Stream,
    ) -> io::Result<(MaybeTlsReader, MaybeTlsWriter, Option<String>)> {
        let config = self.loaded.read().config.clone();
        let accepted = TlsAcceptor::from(config)
            .accept(ReadAhead::new(stream))
            .await?;
        let clients = self.identity.clients.as_ref();
        let certificates = accepted.get_ref().1.peer_certificates();
        let own = certificates.and_then(<[_]>::first);
        let own = own.filter(|_| clients.is_some_and(|clients| clients.names_users));
        let user = own.and_then(common_name);
        let (reader, writer) = encrypted(TlsStream::Server(accepted));
        Ok((reader, writer, user))
    }
}

impl ServerIdentity {
    /// Returns the files: certificates, key, and the authorities of clients if there are any.
    pub fn files(&self) -> impl Iterator<Item = &PathBuf> {
        let clients = self.clients.iter().map(|clients| &clients.file);
        [&self.certificates, &self.key].into_iter().chain(clients)
    }

    fn read(&self) -> io::Result<Vec<Vec<u8>>> {
        self.files().map(|file| read(file)).collect()
    }

    fn load(&self, files: &[Vec<u8>]) -> io::Result<Loaded> {
        let provider = provider();
        let chain = certificates(&self.certificates, &files[0])?;
        let key = PrivateKeyDer::from_pem_slice(&files[1]);
        let key = key.map_err(|error| invalid_file(&self.key, error))?;
        let builder = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?;
        let builder = match &self.clients {
            None => builder.with_no_client_auth(),
            Some(ClientAuthorities {
                file, is_required, ..
            }) => {
                let roots = Arc::new(roots(file, &files[2])?);
                let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider);
                let verifier = if *is_required {
                    verifier
                } else {
                    verifier.allow_unauthenticated()
                };
                let verifier = verifier
                    .build()
                    .map_err(|error| invalid_file(file, error))?;
                builder.with_client_cert_verifier(verifier)
            }
        };
        let validity = Validity::of_chain(&chain);
        let config = builder.with_single_cert(chain, key);
        let config = Arc::new(config.map_err(|error| invalid_file(&self.certificates, error))?);
        Ok(Loaded { config, validity })
    }
}

/// A TLS connector.
#[derive(Clone)]
pub struct TlsClient(tokio_rustls::TlsConnector);

impl TlsClient {
    /// Creates a client that trusts the CAs in the file `authorities`, or the system's CAs if it is
    /// `None`. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if the file is unreadable or no CA certificate is found.
    pub fn new(authorities: Option<&Path>) -> io::Result<Self> {
        match authorities {
            Some(file) => Self::trusting(roots(file, &read(file)?)?),
            None => Self::with_system(None),
        }
    }

    /// Creates a client that trusts the system's CAs, and those that can be read from the file `further`.
    ///
    /// # Errors
    ///
    /// Fails if no CA certificate is found.
    pub fn with_system(further: Option<&Path>) -> io::Result<Self> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        roots.add_parsable_certificates(
            rustls_native_certs::load_certs_from_paths(further, None).certs,
        );
        Self::trusting(roots)
    }

    fn trusting(roots: RootCertStore) -> io::Result<Self> {
        if roots.is_empty() {
            return Err(io::Error::other(
                "no trusted CA certificates found on this system",
            ));
        }
        let builder = ClientConfig::builder_with_provider(provider());
        let builder = builder.with_safe_default_protocol_versions();
        let builder = builder.map_err(io::Error::other)?;
        let config = builder.with_root_certificates(roots).with_no_client_auth();
        Ok(Self(Arc::new(config).into()))
    }

    /// Performs the client handshake with `host`, a name or IP address. There is no timeout.
    ///
    /// # Errors
    ///
    /// Fails if the handshake fails or the server's certificate is not valid for `host`.
    #[boxed]
    pub async fn connect(
        &self,
        stream: Stream,
        host: &str,
    ) -> io::Result<(MaybeTlsReader, MaybeTlsWriter)> {
        let host = host.trim_matches(['[', ']']).to_owned();
        let name = ServerName::try_from(host).map_err(io::Error::other)?;
        let connected = self.0.connect(name, ReadAhead::new(stream)).await?;
        Ok(encrypted(TlsStream::Client(connected)))
    }
}

impl std::fmt::Debug for TlsClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TlsClient(..)")
    }
}

/// Returns the algorithms. A client offers AES-128-GCM first, which is the fastest cipher.
#[allow(
    deprecated,
    reason = "ring has no post-quantum key exchange, but the other provider takes minutes to compile"
)]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    let mut provider = ring::default_provider();
    let fastest = ring::cipher_suite::TLS13_AES_128_GCM_SHA256;
    provider.cipher_suites.sort_by_key(|it| *it != fastest);
    Arc::new(provider)
}

/// Reads a PEM file. Lines are trimmed, because the parser skips an indented certificate.
fn read(file: &Path) -> io::Result<Vec<u8>> {
    let text = infinicache_host::text::read(file).map_err(|error| {
        let text = format!("cannot read {}: {error}", file.display());
        io::Error::new(error.kind(), text)
    })?;
    let lines = text.split(|&byte| byte == b'\n').map(<[u8]>::trim_ascii);
    Ok(lines.collect::<Vec<_>>().join(&b'\n'))
}

fn certificates(file: &Path, pem: &[u8]) -> io::Result<Vec<CertificateDer<'static>>> {
    let certificates = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
    let certificates = certificates.map_err(|error| invalid_file(file, error))?;
    if certificates.is_empty() {
        return Err(invalid_file(file, "no certificate found"));
    }
    Ok(certificates)
}

fn roots(file: &Path, pem: &[u8]) -> io::Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(file, pem)? {
        roots
            .add(certificate)
            .map_err(|error| invalid_file(file, error))?;
    }
    Ok(roots)
}

fn invalid_file(file: &Path, why: impl std::fmt::Display) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("{}: {why}", file.display()),
    )
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        net::{Ipv4Addr, SocketAddr},
    };

    use rcgen::{
        BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, IsCa,
        KeyPair,
    };
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        runtime::Handle,
    };

    use super::*;
    use crate::{Keepalive, connect, listen, maybe_tls::migrate_maybe_tls};

    /// A temporary directory with a CA and a server certificate that it signed.
    struct Files(PathBuf);

    impl Files {
        fn new(name: &str) -> Self {
            let name = format!("infinicache-tls-{name}-{}", std::process::id());
            let path = std::env::temp_dir().join(name);
            fs::create_dir_all(&path).unwrap();
            let files = Self(path);
            files.renew();
            files
        }

        /// Generates a new CA and server certificate.
        fn renew(&self) {
            let mut params = CertificateParams::new(Vec::new()).unwrap();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap());
            let authority = authority.unwrap();
            let key = KeyPair::generate().unwrap();
            let names = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
            let params = CertificateParams::new(names).unwrap();
            let certificate = params.signed_by(&key, &authority).unwrap();
            self.write("ca.crt", &authority.pem());
            self.write("tls.crt", &certificate.pem());
            self.write("tls.key", &key.serialize_pem());
        }

        fn write(&self, name: &str, text: &str) {
            fs::write(self.0.join(name), text).unwrap();
        }

        fn server(&self) -> TlsServer {
            TlsServer::new(ServerIdentity {
                certificates: self.0.join("tls.crt"),
                key: self.0.join("tls.key"),
                clients: None,
            })
            .unwrap()
        }

        fn client(&self) -> TlsClient {
            TlsClient::new(Some(&self.0.join("ca.crt"))).unwrap()
        }
    }

    impl Drop for Files {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    type Halves = (MaybeTlsReader, MaybeTlsWriter);

    async fn shake_hands(
        server: &TlsServer,
        client: &TlsClient,
        host: &str,
    ) -> (io::Result<Halves>, io::Result<Halves>) {
        let local = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let listener = listen(local, Keepalive::INTERNAL).await.unwrap();
        let name = listener.local_addr().unwrap().to_string();
        let accepting = async {
            let accepted = server.accept(listener.accept().await.unwrap().0).await;
            accepted.map(|(reader, writer, _)| (reader, writer))
        };
        let connecting = async {
            let stream = connect(&name, Keepalive::INTERNAL, |_| Ok(()))
                .await
                .unwrap();
            client.connect(stream, host).await
        };
        tokio::join!(accepting, connecting)
    }

    #[tokio::test]
    async fn data_arrives_without_flush_after_migration() {
        let files = Files::new("arrives");
        let (server, client) = shake_hands(&files.server(), &files.client(), "localhost").await;
        let ((mut reader, mut writer), (client_reader, client_writer)) =
            (server.unwrap(), client.unwrap());
        let here = Handle::current();
        let moved = migrate_maybe_tls(client_reader, client_writer, &here).unwrap();
        let (mut client_reader, mut client_writer) = moved;
        // More than the socket buffers hold, in both directions.
        let sent = vec![7; 8 << 20];
        let echo = async {
            let mut piece = vec![0; 100_000];
            for _ in 0..sent.len() / piece.len() {
                reader.read_exact(&mut piece).await.unwrap();
                writer.write_all(&piece).await.unwrap();
            }
        };
        let mut received = vec![0; sent.len() / 100_000 * 100_000];
        let receive = async { client_reader.read_exact(&mut received).await.unwrap() };
        let send = async { client_writer.write_all(&sent).await.unwrap() };
        tokio::join!(echo, receive, send);
        assert!(received.iter().all(|&byte| byte == 7));
    }

    #[tokio::test]
    async fn wrong_ca_or_host_name_is_rejected() {
        let (files, others) = (Files::new("one"), Files::new("other"));
        let (_, by_other) = shake_hands(&files.server(), &others.client(), "localhost").await;
        assert!(by_other.is_err());
        let (_, other_name) = shake_hands(&files.server(), &files.client(), "cache").await;
        assert!(other_name.is_err());
        let (_, by_address) = shake_hands(&files.server(), &files.client(), "127.0.0.1").await;
        assert!(by_address.is_ok());
    }

    #[tokio::test]
    async fn refresh_loads_new_certificate_and_skips_invalid() {
        let files = Files::new("renewed");
        let (server, before) = (files.server(), files.client());
        assert!(!server.refresh().unwrap());
        files.renew();
        assert!(server.refresh().unwrap());
        assert!(shake_hands(&server, &before, "localhost").await.1.is_err());
        let now = files.client();
        assert!(shake_hands(&server, &now, "localhost").await.1.is_ok());
        files.write("tls.crt", "nothing");
        assert!(server.refresh().is_err() && server.refresh().is_err());
        assert!(shake_hands(&server, &now, "localhost").await.1.is_ok());
    }

    #[tokio::test]
    async fn pem_files_may_be_utf16_and_indented() {
        let files = Files::new("utf16");
        for name in ["ca.crt", "tls.crt", "tls.key"] {
            let text = fs::read_to_string(files.0.join(name)).unwrap();
            let text = format!("\u{FEFF}{}", text.replace('\n', "\r\n\t"));
            let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            fs::write(files.0.join(name), bytes).unwrap();
        }
        let (server, client) = shake_hands(&files.server(), &files.client(), "localhost").await;
        assert!(server.is_ok() && client.is_ok());
    }

    #[test]
    fn truncated_chain_is_not_loaded() {
        let files = Files::new("truncated");
        let read = |name| fs::read_to_string(files.0.join(name)).unwrap();
        let leaf = read("tls.crt");
        let chain = leaf.clone() + &read("ca.crt");
        files.write("tls.crt", &chain);
        let server = files.server();
        for length in [0, 100, leaf.len() + 5, leaf.len() + 100] {
            files.write("tls.crt", &chain[..length]);
            assert!(server.refresh().is_err(), "{length}");
        }
    }

    #[test]
    fn user_name_is_the_single_common_name() {
        let named = |names: &[&str]| {
            let mut params = CertificateParams::new(Vec::new()).unwrap();
            params.distinguished_name = DistinguishedName::new();
            for name in names {
                params.distinguished_name.push(DnType::CommonName, *name);
            }
            let made = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            common_name(made.der())
        };
        assert_eq!(named(&["acme"]).as_deref(), Some("acme"));
        assert_eq!(named(&[]), None);
        assert_eq!(common_name(&CertificateDer::from_slice(b"nothing")), None);
    }
}
