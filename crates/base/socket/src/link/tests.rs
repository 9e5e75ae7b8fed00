use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::rustls::{CipherSuite, sign::CertifiedKey};

use super::*;
use crate::{Keepalive, connect_to, listen};

/// Returns the client's and the server's end of a new connection.
async fn pair() -> (Stream, Stream) {
    let listener = listen((Ipv4Addr::LOCALHOST, 0).into(), Keepalive::INTERNAL);
    let listener = listener.await.unwrap();
    let address = listener.local_addr().unwrap();
    let client = connect_to(address, Keepalive::INTERNAL, &|_| Ok(())).await;
    (client.unwrap(), listener.accept().await.unwrap().0)
}

async fn link(server: &LinkServer, fingerprint: &str) -> io::Result<(LinkStream, LinkStream)> {
    let (client, accepted) = pair().await;
    tokio::try_join!(
        LinkStream::connect_pinned(client, fingerprint),
        server.accept(accepted)
    )
}

#[tokio::test]
async fn binding_is_shared_by_the_ends_of_one_session_only() {
    let server = LinkServer::default();
    let first = link(&server, server.fingerprint().unwrap()).await.unwrap();
    let second = link(&server, server.fingerprint().unwrap()).await.unwrap();
    assert_eq!(first.0.binding, first.1.binding);
    assert_ne!(first.0.binding, second.0.binding);
}

#[tokio::test]
async fn server_must_own_the_pinned_key() {
    let server = LinkServer::default();
    let public = key::generate().unwrap().cert;
    let fingerprint = key::fingerprint(&public[0]);
    assert!(link(&server, &fingerprint).await.is_err());

    // The right public key, with another private key.
    let key = CertifiedKey::new(public, key::generate().unwrap().key);
    let mut config = (*server.identity().unwrap().config).clone();
    config.cert_resolver = Arc::new(AlwaysResolvesServerRawPublicKeys::new(key.into()));
    let server = LinkServer(OnceLock::from(Identity {
        config: config.into(),
        fingerprint: fingerprint.clone(),
    }));
    assert!(link(&server, &fingerprint).await.is_err());
}

#[tokio::test]
async fn bursts_of_any_size_arrive_intact() {
    let server = LinkServer::default();
    let (mut client, mut server) = link(&server, server.fingerprint().unwrap()).await.unwrap();
    // A record has 22 bytes of overhead, so 4,074 bytes exactly fill the first read of rustls.
    for length in [1, 4073, 4074, 4075, 16_384, 3 << 20, 2, 126_800] {
        let sent: Vec<_> = (0..length).map(|it| (it % 251) as u8).collect();
        let mut received = vec![0; length];
        let reading = server.reader.read_exact(&mut received);
        tokio::try_join!(client.writer.write_all(&sent), reading).unwrap();
        assert!(received == sent, "{length}");
    }
}

#[tokio::test]
async fn frame_whose_length_resembles_tls_is_plain() {
    let (mut client, accepted) = pair().await;
    let length = 0x0316_u32.to_le_bytes();
    let sending = async {
        for byte in length {
            client.write_u8(byte).await.unwrap();
            time::sleep(PEEK_INTERVAL).await;
        }
    };
    let server = LinkServer::default();
    let mut link = tokio::join!(server.accept(accepted), sending).0.unwrap();
    assert_eq!(link.binding, None);
    assert_eq!(link.reader.read_u32_le().await.unwrap(), 0x0316);
}

#[test]
fn fastest_cipher_is_offered_first() {
    let first = provider().cipher_suites[0].suite();
    assert_eq!(first, CipherSuite::TLS13_AES_128_GCM_SHA256);
}
