//! A TCP relay that stops a server's response partway, until the test lets it continue.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
};

use tokio::{
    io::{AsyncReadExt, copy},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
};

/// A relay in front of one server. It stops on drop.
pub(crate) struct PausingRelay {
    address: SocketAddr,
    resumed: watch::Sender<bool>,
    _task: JoinSet<()>,
}

impl PausingRelay {
    /// Starts a relay that pauses each connection once `server` has sent `bytes` on it.
    pub(crate) async fn start(server: SocketAddr, bytes: u64) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let (resumed, receiver) = watch::channel(false);
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(forward(client, server, bytes, receiver.clone()));
            }
        });
        Self {
            address,
            resumed,
            _task: task,
        }
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Lets all present and future connections continue.
    pub(crate) fn resume(&self) {
        self.resumed.send_replace(true);
    }
}

/// Forwards one connection until either end closes it.
async fn forward(
    mut client: TcpStream,
    server: SocketAddr,
    bytes: u64,
    mut resumed: watch::Receiver<bool>,
) -> io::Result<u64> {
    let mut server = TcpStream::connect(server).await?;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let responses = async {
        if copy(&mut (&mut from_server).take(bytes), &mut to_client).await? == bytes {
            let _ = resumed.wait_for(|is_resumed| *is_resumed).await;
        }
        copy(&mut from_server, &mut to_client).await
    };
    tokio::select! {
        ended = copy(&mut from_client, &mut to_server) => ended,
        ended = responses => ended,
    }
}
