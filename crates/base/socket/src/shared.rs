//! Listeners that a parent process shares with its child.
//!
//! The parent keeps the ports open while no child runs, and controls when the child accepts
//! connections on them. Both use one Unix socket:
//!
//! ```text
//! parent ── one byte with the listeners (SCM_RIGHTS) ──▶ child    not accepting yet
//!        ── one byte: sequence number, accept or not ──▶
//!        ◀─ the same byte, once it has taken effect ────
//! ```

use std::{
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    net::TcpListener,
    os::{
        fd::{AsFd, OwnedFd},
        unix::net,
    },
    sync::Arc,
};

use infinicache_host::{task, watch};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
};

use crate::{Keepalive, adopt, client_listener::ClientListener};

/// Buffer size for the descriptors of a plain port and a TLS port.
const CONTROL_BYTES: usize = rustix::cmsg_space!(ScmRights(2));

/// The parent's control over whether a child accepts connections.
#[derive(Debug)]
pub struct AcceptControl {
    channel: UnixStream,
    sequence: u8,
}

/// Shares up to two `listeners`. Returns the descriptor that the child passes to [`receive`].
///
/// # Errors
///
/// If there are more listeners, or the system has no descriptors left.
pub fn share<'a>(
    listeners: impl IntoIterator<Item = &'a TcpListener>,
) -> io::Result<(AcceptControl, OwnedFd)> {
    let (parent, child) = net::UnixStream::pair()?;
    let descriptors: Vec<_> = listeners.into_iter().map(AsFd::as_fd).collect();
    let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !control.push(SendAncillaryMessage::ScmRights(&descriptors)) {
        return Err(io::Error::other("too many listeners to share"));
    }
    sendmsg(
        &parent,
        &[IoSlice::new(&[0])],
        &mut control,
        SendFlags::empty(),
    )?;
    parent.set_nonblocking(true)?;
    let control = AcceptControl {
        channel: UnixStream::from_std(parent)?,
        sequence: 0,
    };
    Ok((control, child.into()))
}

impl AcceptControl {
    /// Sets whether the child accepts connections, and waits for its acknowledgment. There is no
    /// timeout.
    ///
    /// # Errors
    ///
    /// If the child has exited.
    ///
    /// # Cancellation
    ///
    /// The request may still take effect. A later one overrides it.
    pub async fn set_accepting(&mut self, is_accepting: bool) -> io::Result<()> {
        self.sequence = self.sequence.wrapping_add(2);
        let request = self.sequence | u8::from(is_accepting);
        self.channel.write_u8(request).await?;
        // Skips the acknowledgements of cancelled requests.
        while self.channel.read_u8().await? != request {}
        Ok(())
    }
}

/// Receives the listeners that the parent has [shared](share), in the same order.
///
/// # Errors
///
/// If `channel` is not a descriptor from [`share`].
pub fn receive(channel: OwnedFd, keepalive: Keepalive) -> io::Result<Vec<ClientListener>> {
    let channel = net::UnixStream::from(channel);
    // The parent sent the listeners before starting this process, so the read cannot block.
    channel.set_nonblocking(true)?;
    let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(
        &channel,
        &mut [IoSliceMut::new(&mut [0])],
        &mut control,
        RecvFlags::empty(),
    )?;
    let (sender, is_accepting) = watch::channel(false);
    let mut listeners = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(descriptors) = message {
            for descriptor in descriptors {
                listeners.push(ClientListener {
                    is_accepting: Some(is_accepting.clone()),
                    ..Arc::new(adopt(descriptor.into(), keepalive)?).into()
                });
            }
        }
    }
    task::spawn(follow_parent(UnixStream::from_std(channel)?, sender));
    Ok(listeners)
}

/// Applies the parent's requests until it closes the channel.
async fn follow_parent(mut channel: UnixStream, is_accepting: watch::Sender<bool>) {
    while let Ok(request) = channel.read_u8().await {
        is_accepting.send_replace(request & 1 == 1);
        if channel.write_u8(request).await.is_err() {
            break;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn child_accepts_only_while_parent_allows() {
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let (mut control, channel) = share(&listeners).unwrap();
        let received = receive(channel, Keepalive::INTERNAL).unwrap();
        assert_eq!(received.len(), 2);
        for (listener, shared) in listeners.iter().zip(&received) {
            let client = TcpStream::connect(listener.local_addr().unwrap()).await;
            let client = client.unwrap();
            control.set_accepting(false).await.unwrap();
            assert!(shared.accept().now_or_never().is_none());
            control.set_accepting(true).await.unwrap();
            assert_eq!(shared.accept().await.1, client.local_addr().unwrap());
            control.set_accepting(false).await.unwrap();
        }
    }
}
