//! A connection to a RESP server.

use std::time::Duration;

use bytes::Buf;
use infinicache_connection::{ReceiveError, Replies};
use infinicache_remote::{Address, Login};
use infinicache_resp::{reply::Head, request};
use infinicache_socket::{
    maybe_tls::{MaybeTlsReader, MaybeTlsWriter, plain},
    tls::TlsClient,
};
use tokio::{io::AsyncWriteExt, net::TcpStream};

use crate::{
    keys::Keys,
    request::{Failure, Operation, Outcome, ReadMode, Request, RequestOutcome, Style},
    value::Pattern,
};

/// Size of the read buffer, small enough to stay in the L2 cache.
const READ_BUFFER: usize = 256 << 10;

/// Values of at least this size are sent without copying. Smaller ones are copied, so that a whole
/// pipeline goes out in one write.
const LARGE: u64 = 16 << 10;

/// A connection and its buffers.
#[derive(Debug)]
pub struct RespConnection {
    reader: MaybeTlsReader,
    writer: MaybeTlsWriter,
    replies: Replies,
    out: Vec<u8>,
    /// The destination of [`ReadMode::Buffer`].
    buffer: Vec<u8>,
    wait: Option<Wait>,
}

/// The arguments of a `WAIT` command.
#[derive(Clone, Copy, Debug)]
struct Wait {
    replicas: u16,
    timeout: Duration,
}

/// Connects to `address`. With TLS, it trusts the system's CAs or those in `SSL_CERT_FILE`.
#[allow(
    clippy::useless_conversion,
    reason = "the type depends on the simulation feature"
)]
async fn connect(address: &Address) -> Result<(MaybeTlsReader, MaybeTlsWriter), Failure> {
    let stream = TcpStream::connect(address.as_str()).await?;
    stream.set_nodelay(true)?;
    if !address.is_tls() {
        return Ok(plain(stream.into()));
    }
    let failed = |error| Failure::Setup(format!("TLS: {error}"));
    let tls = TlsClient::new(None).map_err(failed)?;
    let handshake = tls.connect(stream.into(), address.server_name());
    handshake.await.map_err(failed)
}

impl RespConnection {
    /// Connects, then authenticates and selects the database if the address has them.
    ///
    /// # Errors
    ///
    /// Fails if the server is unreachable, or rejects the login or the database.
    pub async fn open(address: &Address) -> Result<Self, Failure> {
        let (reader, writer) = connect(address).await?;
        let mut connection = Self {
            reader,
            writer,
            replies: Replies::new(READ_BUFFER),
            out: Vec::new(),
            buffer: Vec::new(),
            wait: None,
        };
        if let Some(Login { user, password }) = address.login() {
            let (user, password) = (user.as_bytes(), password.as_bytes());
            let auth: &[&[u8]] = match user {
                b"" => &[b"AUTH", password],
                _ => &[b"AUTH", user, password],
            };
            connection.set_up(auth, refused).await?;
        }
        if address.database() != 0 {
            let database = address.database().to_string();
            let failed = |reply: &[u8]| {
                let reply = reply.escape_ascii();
                Failure::Setup(format!("cannot select database {database}: {reply}"))
            };
            let select = [b"SELECT", database.as_bytes()];
            connection.set_up(&select, failed).await?;
        }
        Ok(connection)
    }

    /// Sends a command whose expected reply is `OK`. `failed` converts an error reply.
    async fn set_up(
        &mut self,
        command: &[&[u8]],
        failed: impl FnOnce(&[u8]) -> Failure,
    ) -> Result<(), Failure> {
        request::encode(&mut self.out, command);
        self.writer.write_all(&self.out).await?;
        self.out.clear();
        match self.replies.head(&mut self.reader).await? {
            Head::Simple(_) => Ok(()),
            Head::Error(text) => Err(failed(text)),
            _ => Err(Failure::Protocol),
        }
    }

    /// Ends every pipeline that writes with a `WAIT` for `replicas`, in the same round trip. Its
    /// writes fail if fewer replicas acknowledge them within `timeout`.
    #[must_use]
    pub fn waiting_for(self, replicas: u16, timeout: Duration) -> Self {
        let wait = Some(Wait { replicas, timeout });
        Self { wait, ..self }
    }

    /// Pipelines `requests`, and calls `on_result` with the index and outcome of each.
    ///
    /// Replies are read while requests are still being sent. Otherwise, large values going in
    /// opposite directions could deadlock.
    ///
    /// # Errors
    ///
    /// Returns the failure that broke the connection. It applies to all unreported requests.
    pub async fn exchange(
        &mut self,
        requests: &[Request],
        style: Style,
        keys: &Keys,
        pattern: &Pattern,
        mut on_result: impl FnMut(usize, Outcome),
    ) -> Result<(), Failure> {
        let is_write = |request: &Request| request.operation != Operation::Get;
        let wait = self.wait.filter(|_| requests.iter().any(is_write));
        let writer = &mut self.writer;
        let out = &mut self.out;
        let send = async {
            out.clear();
            for batch in requests.chunks(style.batch) {
                send(writer, out, batch, keys, pattern).await?;
            }
            if let Some(Wait { replicas, timeout }) = wait {
                let millis = timeout.as_millis().max(1).to_string();
                request::encode(out, &["WAIT", &replicas.to_string(), &millis]);
            }
            Ok::<_, Failure>(writer.write_all(out).await?)
        };
        let mut receiver = Receiver {
            replies: &mut self.replies,
            buffer: &mut self.buffer,
            reader: &mut self.reader,
            pattern,
            mode: style.read,
        };
        let receive = async {
            let mut unconfirmed = Vec::new();
            let mut index = 0;
            for batch in requests.chunks(style.batch) {
                let report = |outcome: Outcome| {
                    if wait.is_some() && is_write(&requests[index]) && outcome.is_ok() {
                        unconfirmed.push((index, outcome));
                    } else {
                        on_result(index, outcome);
                    }
                    index += 1;
                };
                receiver.reply(batch, report).await?;
            }
            if let Some(Wait { replicas, .. }) = wait {
                let confirmed = match receiver.head().await? {
                    Head::Integer(count) if count >= replicas.into() => Ok(()),
                    Head::Integer(_) => Err(Failure::refused("NOREPLICAS")),
                    Head::Error(text) => Err(refused(text)),
                    _ => return Err(Failure::Protocol),
                };
                for (index, outcome) in unconfirmed {
                    on_result(index, confirmed.clone().and(outcome));
                }
            }
            Ok(())
        };
        tokio::try_join!(send, receive)?;
        Ok(())
    }

    /// Sends a command whose reply is text, such as `INFO`.
    ///
    /// # Errors
    ///
    /// Fails if the server returns an error, or a reply larger than the read buffer.
    pub async fn text(&mut self, command: &[&str]) -> Result<String, Failure> {
        self.out.clear();
        request::encode(&mut self.out, command);
        self.writer.write_all(&self.out).await?;
        let mut text = match self.replies.head(&mut self.reader).await? {
            Head::Bulk(size) if size <= READ_BUFFER as u64 => vec![0; size as usize],
            Head::Error(text) => return Err(refused(text)),
            _ => return Err(Failure::Protocol),
        };
        self.replies.value_into(&mut self.reader, &mut text).await?;
        Ok(String::from_utf8_lossy(&text).into_owned())
    }
}

/// Sends one command for `batch`. The end of it may remain in `out`.
async fn send(
    writer: &mut MaybeTlsWriter,
    out: &mut Vec<u8>,
    batch: &[Request],
    keys: &Keys,
    pattern: &Pattern,
) -> Result<(), Failure> {
    let (name, arguments_per_key) = match (batch[0].operation, batch.len()) {
        (Operation::Get, 1) => ("GET", 1),
        (Operation::Get, _) => ("MGET", 1),
        (Operation::Set, 1) => ("SET", 2),
        (Operation::Set, _) => ("MSET", 2),
        (Operation::Delete, _) => ("DEL", 1),
    };
    request::begin(out, 1 + batch.len() * arguments_per_key);
    request::argument(out, name.as_bytes());
    for request in batch {
        request::argument(out, &keys.name(request.key));
        if request.operation == Operation::Set {
            let size = request.size.unwrap_or(0);
            let value = pattern.value(request.key, request.version, size);
            request::begin_argument(out, size);
            if size < LARGE {
                out.extend_from_slice(&value);
            } else {
                let mut chained = Buf::chain(out.as_slice(), value);
                writer.write_all_buf(&mut chained).await?;
                out.clear();
            }
            out.extend_from_slice(b"\r\n");
        }
    }
    Ok(())
}

/// The receiving half of an exchange. An error from a method means that the connection is unusable.
struct Receiver<'a> {
    replies: &'a mut Replies,
    buffer: &'a mut Vec<u8>,
    reader: &'a mut MaybeTlsReader,
    pattern: &'a Pattern,
    mode: ReadMode,
}

impl Receiver<'_> {
    async fn head(&mut self) -> Result<Head<'_>, Failure> {
        Ok(self.replies.head(&mut self.reader).await?)
    }

    /// Reads the reply to the command for `batch`, and reports each request in order.
    async fn reply(
        &mut self,
        batch: &[Request],
        mut report: impl FnMut(Outcome),
    ) -> Result<(), Failure> {
        let operation = batch[0].operation;
        if operation != Operation::Get || batch.len() > 1 {
            match (operation, self.head().await?) {
                (Operation::Get, Head::Array(count)) if count == batch.len() as u64 => {}
                (_, Head::Error(text)) => {
                    batch.iter().for_each(|_| report(Err(refused(text))));
                    return Ok(());
                }
                (Operation::Set | Operation::Delete, Head::Simple(_) | Head::Integer(_)) => {}
                _ => return Err(Failure::Protocol),
            }
        }
        for request in batch {
            report(match operation {
                Operation::Get => self.value(request).await?,
                Operation::Set => Ok(RequestOutcome::Stored(request.size.unwrap_or(0))),
                Operation::Delete => Ok(RequestOutcome::Deleted),
            });
        }
        Ok(())
    }

    async fn value(&mut self, request: &Request) -> Result<Outcome, Failure> {
        let size = match self.head().await? {
            Head::Bulk(size) => size,
            Head::Null => return Ok(Ok(RequestOutcome::Miss)),
            Head::Error(text) => return Ok(Err(refused(text))),
            _ => return Err(Failure::Protocol),
        };
        // Only an expected size is allocated, whatever the server announces.
        if self.mode == ReadMode::Stream || request.size != Some(size) {
            let mut check = request.check(size, self.pattern);
            let verify = |piece: &[u8]| {
                if let Some(check) = &mut check {
                    check.feed(piece);
                }
            };
            self.replies.value(&mut self.reader, size, verify).await?;
            return Ok(request.hit(size, check));
        }
        let size = size as usize;
        if self.mode == ReadMode::Allocate || self.buffer.len() < size {
            *self.buffer = vec![0; size];
        }
        let value = &mut self.buffer[..size];
        self.replies.value_into(&mut self.reader, value).await?;
        Ok(request.received(value, self.pattern))
    }
}

fn refused(text: &[u8]) -> Failure {
    Failure::refused(&String::from_utf8_lossy(text))
}

impl From<ReceiveError> for Failure {
    fn from(error: ReceiveError) -> Self {
        match error {
            ReceiveError::Protocol(_) => Self::Protocol,
            ReceiveError::Io(error) => error.into(),
        }
    }
}
