use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream, rustls::sign::CertifiedKey};

use super::*;
use crate::{
    Keepalive, connect_to, listen,
    records::{
        cipher::{Cipher, DATA},
        reader::RecordReader,
    },
};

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
    let first = tls::provider().cipher_suites[0].suite();
    assert_eq!(first, CipherSuite::TLS13_AES_128_GCM_SHA256);
}

/// Returns our end of a link, and a peer that leaves the records to rustls, as earlier releases do.
async fn link_with_rustls(is_server: bool) -> (LinkStream, TlsStream<Stream>) {
    let server = LinkServer::default();
    let (client, accepted) = pair().await;
    if is_server {
        let connector = TlsConnector::from(Arc::new(client_config(KeyVerifier::Any).unwrap()));
        let connecting = connector.connect(Ipv4Addr::UNSPECIFIED.into(), client);
        let (own, peer) = tokio::try_join!(server.accept(accepted), connecting).unwrap();
        (own, peer.into())
    } else {
        let accepting =
            TlsAcceptor::from(server.identity().unwrap().config.clone()).accept(accepted);
        let (own, peer) =
            tokio::try_join!(LinkStream::connect_unverified(client), accepting).unwrap();
        (own, peer.into())
    }
}

#[tokio::test]
async fn rustls_agrees_on_records_key_updates_and_the_end() {
    let mut random = fastrand::Rng::with_seed(1);
    let bytes = Vec::from_iter((0..1 << 19).map(|_| random.u8(..3)));
    let mut length = || 1 + (random.usize(..bytes.len()) >> random.u32(..12));
    for is_server in [false, true] {
        let (mut own, mut peer) = link_with_rustls(is_server).await;
        for round in 0..100 {
            match &mut peer {
                _ if round % 30 != 0 => {}
                TlsStream::Client(peer) => peer.get_mut().1.refresh_traffic_keys().unwrap(),
                TlsStream::Server(peer) => peer.get_mut().1.refresh_traffic_keys().unwrap(),
            }
            let sent = &bytes[..length()];
            let mut received = vec![9; sent.len()];
            let echoing = async {
                let mut echo = vec![9; sent.len()];
                for piece in echo.chunks_mut(length()) {
                    own.reader.read_exact(piece).await?;
                }
                let mut slices = Vec::from_iter(echo.chunks(length()).map(io::IoSlice::new));
                let mut rest = &mut slices[..];
                while !rest.is_empty() {
                    let written = own.writer.write_vectored(rest).await?;
                    io::IoSlice::advance_slices(&mut rest, written);
                }
                Ok(())
            };
            let asking = async {
                peer.write_all(sent).await?;
                peer.flush().await?;
                peer.read_exact(&mut received).await
            };
            tokio::try_join!(echoing, asking).unwrap();
            assert!(received == sent, "round {round}");
        }
        tokio::try_join!(own.writer.shutdown(), peer.shutdown()).unwrap();
        assert_eq!(own.reader.read(&mut [0]).await.unwrap(), 0);
        assert_eq!(peer.read(&mut [0]).await.unwrap(), 0);
    }
}

#[tokio::test]
async fn changed_repeated_and_truncated_records_fail_for_good() {
    let mut record = Vec::new();
    Cipher::new(&[1; 32], 0).seal(DATA, &mut record, |content| content.extend(b"data"));
    let mut cases = vec![(record.repeat(2), 4), (record.clone(), 4)];
    for at in 0..record.len() {
        let mut changed = record.clone();
        changed[at] ^= 1;
        cases.extend([
            ([changed, record.clone()].concat(), 0),
            (record[..at].to_vec(), 0),
        ]);
    }
    for (sent, valid) in cases {
        for room in [100, 100_000] {
            let (mut client, accepted) = pair().await;
            client.write_all(&sent).await.unwrap();
            drop(client);
            let cipher = Cipher::new(&[1; 32], 0);
            let reader =
                RecordReader::new(accepted.into_split().0, cipher, Arc::default(), Vec::new());
            let mut reader = MaybeTlsReader::Link(reader.into());
            let mut received = Vec::with_capacity(room);
            for _ in 0..2 {
                assert!(reader.read_to_end(&mut received).await.is_err());
            }
            assert!(received.len() <= valid, "{sent:?}");
        }
    }
}
