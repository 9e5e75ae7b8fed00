//! Listeners that a parent process shares with its child.
//!
//! The parent keeps the ports open while no child runs, and controls when the child accepts
//! connections on them. Both use one Unix socket:
//!
//! ```text
//! parent ── the listeners (SCM_RIGHTS), their roles ───▶ child    not accepting yet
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

/// The maximum number of shared listeners.
const MAX_LISTENERS: usize = 8;

/// Buffer size for their descriptors.
const CONTROL_BYTES: usize = rustix::cmsg_space!(ScmRights(MAX_LISTENERS));

/// The clients that a shared listener is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortRole {
    /// Redis clients without TLS.
    Redis,
    /// Redis clients with TLS.
    RedisTls,
    /// S3 clients.
    S3,
    /// Clients of the mirrors.
    Mirror,
}

impl PortRole {
    fn from_byte(byte: u8) -> io::Result<Self> {
        let mut all = [Self::Redis, Self::RedisTls, Self::S3, Self::Mirror].into_iter();
        let found = all.find(|it| *it as u8 == byte);
        found.ok_or_else(|| io::Error::other("a shared listener has an unknown role"))
    }
}

/// The parent's control over whether a child accepts connections.
#[derive(Debug)]
pub struct AcceptControl {
    channel: UnixStream,
    sequence: u8,
}

/// Shares one to eight `listeners`. Returns the descriptor that the child passes to [`receive`].
///
/// # Errors
///
/// If there are more listeners, or the system has no descriptors left.
pub fn share<'a>(
    listeners: impl IntoIterator<Item = (PortRole, &'a TcpListener)>,
) -> io::Result<(AcceptControl, OwnedFd)> {
    let (parent, child) = net::UnixStream::pair()?;
    let listeners = listeners.into_iter();
    let (roles, descriptors): (Vec<_>, Vec<_>) =
        listeners.map(|(role, it)| (role as u8, it.as_fd())).unzip();
    let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !control.push(SendAncillaryMessage::ScmRights(&descriptors)) {
        return Err(io::Error::other("too many listeners to share"));
    }
    sendmsg(
        &parent,
        &[IoSlice::new(&roles)],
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
pub fn receive(
    channel: OwnedFd,
    keepalive: Keepalive,
) -> io::Result<Vec<(PortRole, ClientListener)>> {
    let channel = net::UnixStream::from(channel);
    // The parent sent the listeners before starting this process, so the read cannot block.
    channel.set_nonblocking(true)?;
    let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    // The read ends with the message that has the descriptors, so it takes no later request.
    let mut roles = [0; MAX_LISTENERS];
    recvmsg(
        &channel,
        &mut [IoSliceMut::new(&mut roles)],
        &mut control,
        RecvFlags::empty(),
    )?;
    let (sender, is_accepting) = watch::channel(false);
    let mut listeners = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(descriptors) = message {
            for (descriptor, role) in descriptors.zip(roles) {
                let listener = ClientListener {
                    is_accepting: Some(is_accepting.clone()),
                    ..Arc::new(adopt(descriptor.into(), keepalive)?).into()
                };
                listeners.push((PortRole::from_byte(role)?, listener));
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
        let roles = [PortRole::Mirror, PortRole::Redis];
        let (mut control, channel) = share(roles.into_iter().zip(&listeners)).unwrap();
        let received = receive(channel, Keepalive::INTERNAL).unwrap();
        assert!(received.iter().map(|it| it.0).eq(roles));
        for (listener, (_, shared)) in listeners.iter().zip(&received) {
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
