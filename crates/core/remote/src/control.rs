//! Sends requests to a proxy over a pool of persistent connections.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use infinicache_engine::Error;
use parking_lot::{Mutex, MutexGuard};
use redis_protocol::resp2::types::BytesFrame;
use tokio::{sync::Semaphore, time};
use tracing::debug;

use crate::{
    connection::{Connection, Owner},
    connector::Connector,
    error_reply::parse_error_reply,
};

/// The retry policy for a request that may already have been received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Repeat {
    /// The request is safe to repeat.
    Harmless,
    /// The request is not idempotent.
    Never,
}

/// One round trip: a single request, or a pipeline of them.
trait Exchange {
    type Reply;

    fn over(
        &self,
        connection: &mut Connection,
    ) -> impl Future<Output = io::Result<Self::Reply>> + Send;
}

impl Exchange for [Bytes] {
    type Reply = BytesFrame;

    async fn over(&self, connection: &mut Connection) -> io::Result<BytesFrame> {
        connection.exchange(self).await
    }
}

impl Exchange for [Vec<Bytes>] {
    type Reply = Vec<BytesFrame>;

    async fn over(&self, connection: &mut Connection) -> io::Result<Vec<BytesFrame>> {
        connection.pipeline(self).await
    }
}

/// A bounded pool of connections to one proxy, with one connection per concurrent request.
#[derive(Debug)]
pub struct Control {
    connector: Arc<Connector>,
    idle: Mutex<Vec<Connection>>,
    slots: Semaphore,
    deadline: Duration,
}

impl Control {
    /// Creates a pool of up to `connections` connections. Requests time out after `deadline`.
    pub(crate) fn new(connector: Arc<Connector>, connections: usize, deadline: Duration) -> Self {
        Self {
            connector,
            idle: Mutex::default(),
            slots: Semaphore::new(connections),
            deadline,
        }
    }

    /// Returns the connector that opens new connections.
    pub(crate) fn connector(&self) -> &Connector {
        &self.connector
    }

    /// Sends a request and returns its reply.
    ///
    /// # Errors
    ///
    /// The proxy's error reply, a connection error or a timeout.
    ///
    /// # Cancellation
    ///
    /// Cancel safe: the connection is discarded. The request may or may not have been executed.
    pub(crate) async fn request(
        &self,
        repeat: Repeat,
        request: Vec<Bytes>,
    ) -> Result<BytesFrame, Error> {
        let (answer, _) = self.request_with_owner(repeat, request).await?;
        Ok(answer)
    }

    /// Like [`Self::request`], for a request that opens a write or a read lease. Also returns a
    /// guard that keeps the owning connection open.
    ///
    /// # Errors
    ///
    /// See [`Self::request`].
    pub(crate) async fn request_with_owner(
        &self,
        repeat: Repeat,
        request: Vec<Bytes>,
    ) -> Result<(BytesFrame, Owner), Error> {
        match self
            .with_timeout(self.exchange(repeat, &request[..]))
            .await?
        {
            (BytesFrame::Error(text), _) => Err(parse_error_reply(&text)),
            answer => Ok(answer),
        }
    }

    /// Sends requests that are safe to repeat in one round trip, and returns their replies in
    /// order, error replies included.
    ///
    /// # Errors
    ///
    /// If the replies do not all arrive before the deadline.
    pub(crate) async fn pipeline(&self, requests: &[Vec<Bytes>]) -> Result<Vec<BytesFrame>, Error> {
        let exchange = self.exchange(Repeat::Harmless, requests);
        Ok(self.with_timeout(exchange).await?.0)
    }

    async fn with_timeout<T>(
        &self,
        exchange: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let answered = time::timeout(self.deadline, exchange).await;
        answered.unwrap_or(Err(Error::TimedOut("the proxy did not respond".into())))
    }

    async fn exchange<R: Exchange + ?Sized>(
        &self,
        repeat: Repeat,
        request: &R,
    ) -> Result<(R::Reply, Owner), Error> {
        let _slot = self.slots.acquire().await.expect("never closed");
        let mut used = self.take_idle();
        loop {
            let is_used = used.is_some();
            let mut connection = match used.take() {
                Some(connection) => connection,
                None => self.connector.open().await?,
            };
            match request.over(&mut connection).await {
                Ok(answer) => {
                    let owner = connection.owner();
                    self.idle().push(connection);
                    return Ok((answer, owner));
                }
                // The peer may have just closed the idle connection. Retry once on a new one.
                Err(error) if is_used && repeat == Repeat::Harmless => {
                    debug!(proxy = self.connector.address(), %error, "idle connection failed; reconnecting");
                }
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    return Err(Error::Protocol(error.to_string()));
                }
                Err(source) => {
                    return Err(Error::Connection {
                        address: self.connector.address().to_owned(),
                        source,
                        is_sent: true,
                    });
                }
            }
        }
    }

    /// Takes the most recently used idle connection that still appears to be open.
    fn take_idle(&self) -> Option<Connection> {
        let mut idle = self.idle();
        while let Some(connection) = idle.pop() {
            if connection.is_reusable() {
                return Some(connection);
            }
        }
        None
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Connection>> {
        self.idle.lock()
    }
}
