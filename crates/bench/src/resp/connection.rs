//! A connection to a RESP server.

use bytes::Buf;
use infinicache_connection::{ReceiveError, Replies};
use infinicache_remote::{Address, Login};
use infinicache_resp::{reply::Head, request};
use tokio::{
    io::AsyncWriteExt,
    net::{
        TcpStream,
        tcp::{ReadHalf, WriteHalf},
    },
};

use crate::{
    keys::Keys,
    request::{Failure, Operation, Request, RequestOutcome},
    value::{Check, Pattern},
};

/// Size of the read buffer, small enough to stay in the L2 cache.
const READ_BUFFER: usize = 256 << 10;

/// Values of at least this size are sent without copying. Smaller ones are copied, so that a whole
/// pipeline goes out in one write.
const LARGE: u64 = 16 << 10;

/// A connection and its buffers.
#[derive(Debug)]
pub struct RespConnection {
    stream: TcpStream,
    replies: Replies,
    out: Vec<u8>,
}

impl RespConnection {
    /// Connects, then authenticates and selects the database if the address has them.
    ///
    /// # Errors
    ///
    /// Fails if the server is unreachable, or rejects the login or the database.
    pub async fn open(address: &Address) -> Result<Self, Failure> {
        let stream = TcpStream::connect(address.as_str()).await?;
        stream.set_nodelay(true)?;
        let mut connection = Self {
            stream,
            replies: Replies::new(READ_BUFFER),
            out: Vec::new(),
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
        self.stream.write_all(&self.out).await?;
        self.out.clear();
        let (mut reader, _) = self.stream.split();
        match self.replies.head(&mut reader).await? {
            Head::Simple(_) => Ok(()),
            Head::Error(text) => Err(failed(text)),
            _ => Err(Failure::Protocol),
        }
    }

    /// Pipelines `requests`, and calls `on_result` for each reply in order.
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
        keys: &Keys,
        pattern: &Pattern,
        mut on_result: impl FnMut(Result<RequestOutcome, Failure>),
    ) -> Result<(), Failure> {
        let Self {
            stream,
            replies,
            out,
        } = self;
        let (mut reader, mut writer) = stream.split();
        let send = send(&mut writer, out, requests, keys, pattern);
        let receive = async {
            for request in requests {
                on_result(read_reply(replies, &mut reader, request, pattern).await?);
            }
            Ok(())
        };
        tokio::try_join!(send, receive)?;
        Ok(())
    }
}

impl RespConnection {
    /// Returns one section of the server's `INFO`.
    ///
    /// # Errors
    ///
    /// Fails if the server returns an error, or a reply larger than half the read buffer.
    pub async fn info(&mut self, section: &str) -> Result<String, Failure> {
        self.out.clear();
        request::encode(&mut self.out, &[b"INFO", section.as_bytes()]);
        self.stream.write_all(&self.out).await?;
        let (mut reader, _) = self.stream.split();
        let size = match self.replies.head(&mut reader).await? {
            Head::Bulk(size) if size <= READ_BUFFER as u64 / 2 => size,
            Head::Error(text) => return Err(refused(text)),
            _ => return Err(Failure::Protocol),
        };
        let mut text = Vec::new();
        let append = |piece: &[u8]| text.extend_from_slice(piece);
        self.replies.value(&mut reader, size, append).await?;
        Ok(String::from_utf8_lossy(&text).into_owned())
    }
}

async fn send(
    writer: &mut WriteHalf<'_>,
    out: &mut Vec<u8>,
    requests: &[Request],
    keys: &Keys,
    pattern: &Pattern,
) -> Result<(), Failure> {
    out.clear();
    for request in requests {
        let name = keys.name(request.key);
        match request.operation {
            Operation::Get => request::encode(out, &[b"GET", &name[..]]),
            Operation::Delete => request::encode(out, &[b"DEL", &name[..]]),
            Operation::Set => {
                let size = request.size.unwrap_or(0);
                let value = pattern.value(request.key, request.version, size);
                request::begin(out, 3);
                request::argument(out, b"SET");
                request::argument(out, &name);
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
    }
    Ok(writer.write_all(out).await?)
}

/// Reads the reply to `request`. The outer error means that the connection is unusable.
async fn read_reply(
    replies: &mut Replies,
    reader: &mut ReadHalf<'_>,
    request: &Request,
    pattern: &Pattern,
) -> Result<Result<RequestOutcome, Failure>, Failure> {
    Ok(match (request.operation, replies.head(reader).await?) {
        (_, Head::Error(text)) => Err(refused(text)),
        (Operation::Get, Head::Null) => Ok(RequestOutcome::Miss),
        (Operation::Get, Head::Bulk(size)) => {
            let mut check = request
                .is_verified
                .then(|| pattern.check(request.key, size));
            let verify = |piece: &[u8]| {
                if let Some(check) = &mut check {
                    check.feed(piece);
                }
            };
            replies.value(reader, size, verify).await?;
            get_outcome(request, size, check)
        }
        (Operation::Set, Head::Simple(_) | Head::Integer(_)) => {
            Ok(RequestOutcome::Stored(request.size.unwrap_or(0)))
        }
        (Operation::Delete, Head::Simple(_) | Head::Integer(_)) => Ok(RequestOutcome::Deleted),
        _ => return Err(Failure::Protocol),
    })
}

/// Returns the outcome of a GET whose value has been fully read.
fn get_outcome(
    request: &Request,
    size: u64,
    check: Option<Check<'_>>,
) -> Result<RequestOutcome, Failure> {
    match check {
        _ if request.size.is_some_and(|expected| expected != size) => Err(Failure::WrongLength),
        Some(check) if !check.is_valid() => Err(Failure::WrongBytes),
        _ => Ok(RequestOutcome::Hit(size)),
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
