//! Accepts connections from nodes and performs the handshake.

use std::{io, sync::Arc, time::Duration};

use infinicache_engine::Mux;
use infinicache_host::{boxed, shared_task::SharedTask, sync_point, task};
use infinicache_socket::{Listener, Stream, link::LinkServer, maybe_tls::MaybeTlsReader};
use infinicache_wire::{ByeReason, Decoder, Frame, Outbox, handshake::Hello};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::Semaphore,
    time,
};
use tracing::{debug, warn};

use super::admit::{Admission, AdmissionError};

/// How long a handshake may take.
const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(5);

/// The maximum number of concurrent handshakes.
const HANDSHAKES: usize = 256;

/// Accepts connections from nodes. Never returns.
#[boxed]
pub async fn open(listener: Listener, admission: Arc<Admission>) {
    let slots = Arc::new(Semaphore::new(HANDSHAKES));
    let quiet_links = SharedTask::start();
    // In any mode: a node that cannot be woken again keeps the mode of an earlier leader.
    let links = Arc::new(LinkServer::default());
    loop {
        let slot = slots
            .clone()
            .acquire_owned()
            .await
            .expect("the semaphore is never closed");
        let (stream, peer) = infinicache_socket::accept(&listener).await;
        let (admission, quiet_links) = (admission.clone(), quiet_links.clone());
        let links = links.clone();
        task::spawn(async move {
            let admitting = admit(stream, &links, &admission, quiet_links);
            match time::timeout(HANDSHAKE_DEADLINE, admitting).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => warn!(%peer, %error, "node rejected"),
                Err(_) => warn!(%peer, "node rejected: handshake timed out"),
            }
            drop(slot);
        });
    }
}

async fn admit(
    stream: Stream,
    links: &LinkServer,
    admission: &Arc<Admission>,
    quiet_links: SharedTask,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut link = links.accept(stream).await?;
    let mut decoder = Decoder::new().avoid_page_alignment();
    let frame = read_frame(&mut link.reader, &mut decoder).await?;
    let hello = Hello::from_frame(&frame).map_err(invalid)?;
    let admitted = match admission.admit(&hello, link.binding) {
        // Such an instance keeps retrying until it is woken or stopped, which is not worth a warning.
        Err(error @ (AdmissionError::Replaced(_) | AdmissionError::NotWoken(_))) => {
            debug!(%error, "node rejected");
            return Ok(());
        }
        admitted => admitted.map_err(invalid)?,
    };
    let member = &admitted.member;
    sync_point("welcome").await;

    let mut outbox = Outbox::new();
    outbox.push(admitted.welcome.to_frame());
    link.writer.write_all_buf(&mut outbox).await?;

    let (bye_admission, bye_member) = (admission.clone(), member.clone());
    let mux = Mux::start_on(
        Some(quiet_links),
        link.reader,
        link.writer.into_copying(),
        decoder,
        move |frame: Frame| match ByeReason::from_frame(&frame) {
            Some(reason) => bye_admission.goodbye(&bye_member, &reason),
            None => debug!(kind = ?frame.header.kind, "ignoring an unsolicited frame"),
        },
    );
    admission.linked(&admitted, &hello, &mux);

    let (admission, member) = (admission.clone(), admitted.member);
    task::spawn(async move {
        mux.closed().await;
        admission.unlinked(&member, mux.has_failed());
    });
    Ok(())
}

async fn read_frame(stream: &mut MaybeTlsReader, decoder: &mut Decoder) -> io::Result<Frame> {
    loop {
        if let Some(frame) = decoder.decode().map_err(invalid)? {
            return Ok(frame);
        }
        if stream.read_buf(&mut decoder.buffer()).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

fn invalid(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
