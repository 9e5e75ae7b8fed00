//! The public keys of links: their generation, fingerprints and verification.

use std::io;

use infinicache_host::random;
use tokio_rustls::rustls::{
    DigitallySignedStruct, Error, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{
        ring::{cipher_suite::TLS13_AES_128_GCM_SHA256, sign::any_eddsa_type},
        verify_tls13_signature_with_raw_key,
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    sign::CertifiedKey,
};

use crate::tls::provider;

/// The bytes before the seed of an Ed25519 key in PKCS #8 (RFC 8410).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// Generates an Ed25519 key. Its only "certificate" is its public key.
pub(super) fn generate() -> io::Result<CertifiedKey> {
    let mut seed = [0; 32];
    random::fill(&mut seed).map_err(io::Error::other)?;
    let key = any_eddsa_type(&[PKCS8_PREFIX, &seed].concat().into()).map_err(io::Error::other)?;
    let public = key.public_key().expect("an Ed25519 key has a public key");
    Ok(CertifiedKey::new(vec![public.to_vec().into()], key))
}

/// Returns the SHA-256 of a public key, in hexadecimal.
pub(super) fn fingerprint(key: &[u8]) -> String {
    let suite = TLS13_AES_128_GCM_SHA256.tls13().expect("a TLS 1.3 suite");
    let hash = suite.common.hash_provider.hash(key);
    hash.as_ref().iter().map(|it| format!("{it:02x}")).collect()
}

/// The public keys that a client accepts. The server must always prove that it owns its key.
#[derive(Debug)]
pub(super) enum KeyVerifier {
    /// The key with this fingerprint.
    Pinned(String),
    Any,
}

impl ServerCertVerifier for KeyVerifier {
    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self {
            Self::Pinned(expected) if *expected != fingerprint(key) => Err(Error::General(
                "the peer's key does not have the expected fingerprint".into(),
            )),
            _ => Ok(ServerCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("links require TLS 1.3".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = provider().signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &key.as_ref().into(), signature, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}
