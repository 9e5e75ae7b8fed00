//! Connections to a server in the same process, which use no socket.
//!
//! The two ends may run on different runtimes. As with a socket, a connection closes when either
//! end is dropped, so a server that ends with its runtime leaves no client waiting.

use std::{future::pending, sync::Arc};

use parking_lot::Mutex;
use tokio::{io::duplex, sync::mpsc};

use crate::maybe_tls::{MaybeTlsReader, MaybeTlsWriter};

/// The maximum number of unread bytes in each direction.
const BUFFER_BYTES: usize = 256 << 10;

/// The maximum number of connections that wait to be accepted.
const BACKLOG: usize = 1024;

/// One end of a connection.
type Halves = (MaybeTlsReader, MaybeTlsWriter);

/// A port within the process, on which one server at a time listens. Clones are the same port.
#[derive(Clone, Debug, Default)]
pub struct LocalPort(Arc<Mutex<PortState>>);

#[derive(Debug, Default)]
struct PortState {
    backlog: Option<mpsc::Sender<Halves>>,
    is_paused: bool,
}

/// The server's side of a [`LocalPort`]. Dropping it closes the port.
#[derive(Debug)]
pub struct LocalListener(mpsc::Receiver<Halves>);

impl LocalPort {
    /// Opens the port. An earlier listener gets no more connections.
    pub fn listen(&self) -> LocalListener {
        let (sender, receiver) = mpsc::channel(BACKLOG);
        self.0.lock().backlog = Some(sender);
        LocalListener(receiver)
    }

    /// Refuses new connections while `is_paused`, even if there is a listener.
    pub fn set_paused(&self, is_paused: bool) {
        self.0.lock().is_paused = is_paused;
    }

    /// Returns whether the port has a listener and is not paused.
    pub fn is_open(&self) -> bool {
        self.0.lock().open_backlog().is_some()
    }

    /// Returns a new connection, or `None` if the port is not open or its backlog is full.
    pub fn connect(&self) -> Option<Halves> {
        let state = self.0.lock();
        let place = state.open_backlog()?.try_reserve().ok()?;
        // A pipe for each direction, so that the halves close separately.
        let (client_writer, server_reader) = duplex(BUFFER_BYTES);
        let (server_writer, client_reader) = duplex(BUFFER_BYTES);
        let halves =
            |reader, writer| (MaybeTlsReader::Local(reader), MaybeTlsWriter::Local(writer));
        place.send(halves(server_reader, server_writer));
        Some(halves(client_reader, client_writer))
    }
}

impl PortState {
    fn open_backlog(&self) -> Option<&mpsc::Sender<Halves>> {
        let backlog = self.backlog.as_ref();
        backlog.filter(|it| !self.is_paused && !it.is_closed())
    }
}

impl LocalListener {
    /// Waits for the next connection.
    ///
    /// # Cancellation
    ///
    /// Cancel safe.
    pub async fn accept(&mut self) -> Halves {
        match self.0.recv().await {
            Some(halves) => halves,
            None => pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn port_is_open_only_while_it_has_a_listener_and_is_not_paused() {
        let port = LocalPort::default();
        assert!(port.connect().is_none());
        let listener = port.listen();
        let (mut waiting, _writer) = port.connect().unwrap();
        port.set_paused(true);
        assert!(!port.is_open() && port.connect().is_none());
        port.set_paused(false);
        assert!(port.is_open());
        drop(listener);
        assert!(!port.is_open() && port.connect().is_none());
        assert_eq!(waiting.read(&mut [0]).await.unwrap(), 0);
    }
}
