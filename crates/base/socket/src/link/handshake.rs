//! Lets rustls perform a link's handshake, and then takes over the session's records.

use std::{
    fmt, io,
    sync::{Arc, OnceLock},
};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::rustls::{Connection, KeyLog, crypto::tls13::OkmBlock};

use crate::{
    Stream,
    records::{
        cipher::{Cipher, invalid, whole_record},
        reader::{RecordReader, require_input},
        writer::RecordWriter,
    },
};

/// The exporter label for channel bindings, from RFC 9266.
const BINDING_LABEL: &[u8] = b"EXPORTER-Channel-Binding";

/// The traffic secrets of one session. Renewing a key requires them, and only a key log gets them.
#[derive(Default)]
pub(super) struct TrafficSecrets {
    client: OnceLock<OkmBlock>,
    server: OnceLock<OkmBlock>,
}

impl KeyLog for TrafficSecrets {
    fn log(&self, label: &str, _: &[u8], secret: &[u8]) {
        let slot = match label {
            "CLIENT_TRAFFIC_SECRET_0" => &self.client,
            "SERVER_TRAFFIC_SECRET_0" => &self.server,
            _ => return,
        };
        slot.get_or_init(|| OkmBlock::new(secret));
    }
}

/// Omits the secrets.
impl fmt::Debug for TrafficSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TrafficSecrets").finish_non_exhaustive()
    }
}

/// Completes the handshake of `session`, whose key log is `secrets`. Also returns the session's binding.
pub(super) async fn complete(
    mut stream: Stream,
    mut session: Connection,
    secrets: &TrafficSecrets,
) -> io::Result<(RecordReader, RecordWriter, [u8; 32])> {
    let mut received = Vec::new();
    send(&mut stream, &mut session).await?;
    while session.is_handshaking() {
        // One record at a time, or rustls would consume data that follows the handshake.
        let Some(length) = whole_record(&received)? else {
            received.reserve(4096);
            require_input(stream.read_buf(&mut received).await?)?;
            continue;
        };
        let mut record = &received[..length];
        while !record.is_empty() {
            require_input(session.read_tls(&mut record)?)?;
        }
        received.drain(..length);
        let processed = session.process_new_packets();
        // After an error, this is the alert.
        let sent = send(&mut stream, &mut session).await;
        processed.map_err(invalid)?;
        sent?;
    }
    let binding = session
        .export_keying_material([0; 32], BINDING_LABEL, None)
        .map_err(invalid)?;
    let (own, peers) = match session {
        Connection::Client(_) => (&secrets.client, &secrets.server),
        Connection::Server(_) => (&secrets.server, &secrets.client),
    };
    let cipher = |secret: &OnceLock<OkmBlock>, (sequence, _)| {
        let secret = secret
            .get()
            .ok_or_else(|| invalid("the session has no traffic secret"))?;
        io::Result::Ok(Cipher::new(secret.as_ref(), sequence))
    };
    // This consumes the session, so that only one owner counts the records.
    let extracted = session.dangerous_extract_secrets().map_err(invalid)?;
    let (reader, writer) = stream.into_split();
    let update_requested = Arc::default();
    let reader = RecordReader::new(
        reader,
        cipher(peers, extracted.rx)?,
        Arc::clone(&update_requested),
        received,
    );
    let writer = RecordWriter::new(writer, cipher(own, extracted.tx)?, update_requested);
    Ok((reader, writer, binding))
}

async fn send(stream: &mut Stream, session: &mut Connection) -> io::Result<()> {
    let mut records = Vec::new();
    while session.wants_write() {
        session.write_tls(&mut records)?;
    }
    stream.write_all(&records).await
}
