//! A Redis client that can stop in the middle of a request or reply.

use std::net::SocketAddr;

use infinicache_resp::{reply::Head, request};
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    net::TcpSocket,
    time,
};

use crate::{
    cluster::WAIT_TIMEOUT,
    values::{Check, Value},
};

/// The number of value bytes sent or received at a time.
const PIECE: u64 = 64 << 10;

/// A connection that sends requests and receives replies piece by piece.
pub(crate) struct Raw(BufReader<Box<dyn Duplex>>);

/// A plain or encrypted connection.
pub(crate) trait Duplex: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Duplex for T {}

impl Raw {
    pub(crate) async fn connect(address: SocketAddr) -> Self {
        Self::try_connect(address).await.unwrap()
    }

    /// Connects, or returns `None` if nothing listens at `address`.
    pub(crate) async fn try_connect(address: SocketAddr) -> Option<Self> {
        let socket = match address {
            SocketAddr::V4(_) => TcpSocket::new_v4(),
            SocketAddr::V6(_) => TcpSocket::new_v6(),
        };
        let socket = socket.unwrap();
        // Linux would let the buffer grow to 32 MiB, and so take the whole reply that a test means to stall.
        socket.set_recv_buffer_size(1 << 20).unwrap();
        let stream = socket.connect(address).await.ok()?;
        stream.set_nodelay(true).unwrap();
        Some(Self::over(stream))
    }

    /// Uses a connection that is already open.
    pub(crate) fn over(stream: impl Duplex + 'static) -> Self {
        Self(BufReader::new(Box::new(stream)))
    }

    /// Sends an inline command and returns the first line of the reply.
    pub(crate) async fn ask(&mut self, command: &str) -> String {
        self.send(format!("{command}\r\n").as_bytes()).await;
        self.line().await
    }

    /// Like [`Self::ask`], for a command that sets up a test. Panics if it fails.
    pub(crate) async fn prepare(&mut self, command: &str) {
        let reply = self.ask(command).await;
        assert!(!reply.starts_with('-'), "{command}: {reply}");
    }

    /// Like [`Self::ask`], but returns `None` if the server closes the connection first.
    pub(crate) async fn try_ask(&mut self, command: &str) -> Option<String> {
        let request = format!("{command}\r\n");
        self.0.get_mut().write_all(request.as_bytes()).await.ok()?;
        let mut line = String::new();
        let reading = self.0.read_line(&mut line);
        time::timeout(WAIT_TIMEOUT, reading).await.unwrap().ok()?;
        line.strip_suffix("\r\n").map(str::to_owned)
    }

    /// Sends an inline command, ignoring write errors, and returns the first line received. The
    /// server may have sent that line before the command.
    pub(crate) async fn first_line(&mut self, command: &str) -> String {
        // The server may already have closed the connection.
        let request = format!("{command}\r\n");
        let _ = self.0.get_mut().write_all(request.as_bytes()).await;
        self.line().await
    }

    /// Sends a `SET` up to the start of its value of `size` bytes.
    pub(crate) async fn begin_set(&mut self, key: &str, size: u64) {
        let mut head = Vec::new();
        request::begin(&mut head, 3);
        request::argument(&mut head, b"SET");
        request::argument(&mut head, key.as_bytes());
        request::begin_argument(&mut head, size);
        self.send(&head).await;
    }

    /// Sends part of a value.
    pub(crate) async fn send_part(&mut self, value: &Value, start: u64, end: u64) {
        let mut at = start;
        while at < end {
            let to = (at + PIECE).min(end);
            self.send(&value.part(at, to)).await;
            at = to;
        }
    }

    /// Stores a value.
    pub(crate) async fn set(&mut self, key: &str, value: &Value) {
        self.begin_set(key, value.size).await;
        self.send_part(value, 0, value.size).await;
        self.end_set().await;
    }

    /// Completes a `SET` whose value has been sent, and asserts that it succeeds.
    pub(crate) async fn end_set(&mut self) {
        self.send(b"\r\n").await;
        assert_eq!(self.line().await, "+OK");
    }

    /// Sends a `GET` and returns the length of the value, or `None` on a miss.
    pub(crate) async fn begin_get(&mut self, key: &str) -> Option<u64> {
        let mut request = Vec::new();
        request::encode(&mut request, &["GET", key]);
        self.send(&request).await;
        let line = self.line().await + "\r\n";
        match Head::read(line.as_bytes()) {
            Ok(Some((Head::Bulk(length), _))) => Some(length),
            Ok(Some((Head::Null, _))) => None,
            _ => panic!("{line}"),
        }
    }

    /// Reads and verifies the value after [`Self::begin_get`], calling `pause` after each piece.
    pub(crate) async fn end_get(&mut self, length: u64, mut pause: impl AsyncFnMut()) -> Value {
        let mut check = Check::default();
        let mut left = length;
        let mut piece = vec![0; PIECE as usize];
        while left > 0 {
            let piece = &mut piece[..PIECE.min(left) as usize];
            self.read(piece).await;
            check.feed(piece);
            left -= piece.len() as u64;
            pause().await;
        }
        assert_eq!(self.line().await, "", "expected the end of the bulk string");
        check.finish()
    }

    /// Reads a line and returns it without its CRLF.
    pub(crate) async fn line(&mut self) -> String {
        let mut line = String::new();
        let reading = self.0.read_line(&mut line);
        time::timeout(WAIT_TIMEOUT, reading).await.unwrap().unwrap();
        assert!(line.ends_with("\r\n"), "truncated line: {line:?}");
        line.truncate(line.len() - 2);
        line
    }

    /// Waits until the server closes the connection, discarding all input.
    pub(crate) async fn closed(&mut self) {
        let mut rest = Vec::new();
        let reading = self.0.read_to_end(&mut rest);
        // A reset counts as closed too.
        let _ = time::timeout(WAIT_TIMEOUT, reading)
            .await
            .expect("the server should close the connection");
    }

    /// Discards the next `count` bytes.
    pub(crate) async fn skip(&mut self, count: usize) {
        self.read(&mut vec![0; count]).await;
    }

    async fn read(&mut self, bytes: &mut [u8]) {
        let reading = self.0.read_exact(bytes);
        time::timeout(WAIT_TIMEOUT, reading).await.unwrap().unwrap();
    }

    /// Sends raw bytes.
    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        let sending = self.0.get_mut().write_all(bytes);
        time::timeout(WAIT_TIMEOUT, sending).await.unwrap().unwrap();
    }
}

/// Runs a command, and panics if it fails.
pub(crate) async fn query<T: redis::FromRedisValue>(
    redis: &mut redis::aio::MultiplexedConnection,
    name: &str,
    args: impl redis::ToRedisArgs,
) -> T {
    let reply = redis::cmd(name).arg(args).query_async(redis).await;
    reply.unwrap_or_else(|error| panic!("{name}: {error}"))
}
