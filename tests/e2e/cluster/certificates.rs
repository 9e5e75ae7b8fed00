//! A certificate authority and a server certificate, for caches with TLS.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use infinicache_socket::{Keepalive, tls::TlsClient};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tokio::{io, time};

use super::{Options, WAIT_TIMEOUT};
use crate::resp::Raw;

pub(crate) const DAY: Duration = Duration::from_hours(24);

/// The PEM files of a cache, and the authority that signs them.
pub(crate) struct Certificates {
    authority: CertifiedIssuer<'static, KeyPair>,
    key: KeyPair,
    pub(crate) ca_file: PathBuf,
    pub(crate) cert_file: PathBuf,
    pub(crate) key_file: PathBuf,
}

impl Certificates {
    /// Writes an authority and a valid certificate for 127.0.0.1 to `directory`.
    pub(crate) fn new(directory: &Path) -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "CA");
        let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap());
        let files = Self {
            authority: authority.unwrap(),
            key: KeyPair::generate().unwrap(),
            ca_file: directory.join("ca.crt"),
            cert_file: directory.join("tls.crt"),
            key_file: directory.join("tls.key"),
        };
        fs::write(&files.ca_file, files.authority.pem()).unwrap();
        files.issue(SystemTime::now() - DAY, SystemTime::now() + DAY);
        files
    }

    /// Replaces the certificate with one that is valid for this period.
    pub(crate) fn issue(&self, not_before: SystemTime, not_after: SystemTime) {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        (params.not_before, params.not_after) = (not_before.into(), not_after.into());
        let certificate = params.signed_by(&self.key, &self.authority).unwrap();
        fs::write(&self.key_file, self.key.serialize_pem()).unwrap();
        fs::write(&self.cert_file, certificate.pem()).unwrap();
    }

    /// Enables TLS for a cache.
    pub(crate) fn serve(&self, up: Options) -> Options {
        let port = up.tls_port;
        up.env("INFINICACHE_TLS_PORT", port)
            .env("INFINICACHE_TLS_CERT_FILE", self.cert_file.display())
            .env("INFINICACHE_TLS_KEY_FILE", self.key_file.display())
    }

    /// Connects, and verifies the server's certificate.
    pub(crate) async fn connect(&self, address: SocketAddr) -> Raw {
        let stream =
            infinicache_socket::connect_to(address, Keepalive::INTERNAL, &|_| Ok(())).await;
        let client = TlsClient::new(Some(&self.ca_file)).unwrap();
        let handshake = client.connect(stream.unwrap(), "127.0.0.1");
        let (reader, writer) = time::timeout(WAIT_TIMEOUT, handshake)
            .await
            .unwrap()
            .unwrap();
        Raw::over(io::join(reader, writer))
    }
}
