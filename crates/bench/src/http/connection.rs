//! A connection to an S3 or web server, which is reopened when the server has closed it.

use std::{fmt, io, sync::Arc};

use bytes::Buf;
use infinicache_socket::tls::TlsClient;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    net::TcpStream,
};

use super::{endpoint::Endpoint, response::Head, signature::Signer};
use crate::request::Failure;

/// Size of the read buffer, small enough to stay in the L2 cache.
const READ_BUFFER: usize = 256 << 10;

/// Maximum number of bytes kept of an XML document.
const MAX_DOCUMENT: usize = 64 << 10;

/// An endpoint and its TLS client, shared by all connections to it.
#[derive(Debug)]
pub struct Server {
    pub(super) endpoint: Endpoint,
    authority: String,
    tls: Option<TlsClient>,
}

impl Server {
    /// Prepares to connect to `endpoint`.
    ///
    /// # Errors
    ///
    /// Fails if the endpoint uses TLS and no certificate authority can be loaded.
    pub fn new(endpoint: Endpoint) -> Result<Self, Failure> {
        let tls = || TlsClient::new(endpoint.ca_file.as_deref());
        let tls = endpoint.is_tls.then(tls).transpose();
        Ok(Self {
            authority: endpoint.authority(),
            tls: tls.map_err(|error| Failure::Setup(error.to_string()))?,
            endpoint,
        })
    }

    async fn connect(&self) -> Result<Stream, Failure> {
        let Endpoint { host, port, .. } = &self.endpoint;
        let tcp = TcpStream::connect(format!("{host}:{port}")).await?;
        tcp.set_nodelay(true)?;
        let io: Box<dyn Io> = match &self.tls {
            None => Box::new(tcp),
            Some(tls) => {
                #[allow(clippy::useless_conversion, reason = "the simulation has another type")]
                let halves = tls.connect(tcp.into(), host).await;
                let (reader, writer) = halves.map_err(|it| Failure::Setup(format!("TLS: {it}")))?;
                Box::new(tokio::io::join(reader, writer))
            }
        };
        Ok(BufReader::with_capacity(READ_BUFFER, io))
    }
}

trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

type Stream = BufReader<Box<dyn Io>>;

/// A request.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Call<'a> {
    pub(super) method: &'a str,
    /// The encoded path.
    pub(super) path: &'a str,
    /// The encoded query, sorted by name.
    pub(super) query: &'a str,
    /// More header lines, each with its line ending.
    pub(super) headers: &'a str,
    pub(super) body: &'a [u8],
}

/// A connection and its buffer.
pub(super) struct HttpConnection {
    server: Arc<Server>,
    signer: Signer,
    /// Present only between requests, so that a failed or cancelled one closes it.
    idle: Option<Stream>,
}

impl HttpConnection {
    pub(super) async fn open(server: Arc<Server>) -> Result<Self, Failure> {
        Ok(Self {
            idle: Some(server.connect().await?),
            signer: Signer::default(),
            server,
        })
    }

    /// Sends a request, and waits for the head of its response.
    pub(super) async fn send(&mut self, call: Call<'_>) -> Result<Response<'_>, Failure> {
        let head = self.head_of(call);
        let mut started = None;
        // A server may close an idle connection at any time.
        if let Some(stream) = self.idle.take() {
            started = start(stream, &head, call.body).await.ok();
        }
        let mut stream = match started {
            Some(stream) => stream,
            None => start(self.server.connect().await?, &head, call.body).await?,
        };
        Ok(Response {
            head: Head::read(&mut stream).await?,
            stream,
            idle: &mut self.idle,
        })
    }

    fn head_of(&mut self, call: Call<'_>) -> String {
        let Call {
            method,
            path,
            query,
            headers,
            body,
        } = call;
        let host = &self.server.authority;
        let signature = match &self.server.endpoint.credentials {
            Some(credentials) => self.signer.headers(credentials, method, host, path, query),
            None => String::new(),
        };
        let length = match method {
            "PUT" | "POST" => format!("content-length: {}\r\n", body.len()),
            _ => String::new(),
        };
        let mark = if query.is_empty() { "" } else { "?" };
        format!(
            "{method} {path}{mark}{query} HTTP/1.1\r\nhost: {host}\r\n{length}{headers}{signature}\r\n"
        )
    }
}

impl fmt::Debug for HttpConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HttpConnection({})", self.server.endpoint)
    }
}

/// Sends a request, and waits for the first byte of a response.
async fn start(mut stream: Stream, head: &str, body: &[u8]) -> io::Result<Stream> {
    let mut request = Buf::chain(head.as_bytes(), body);
    // A server that refuses a request may answer and close without reading the body.
    let sent = match stream.write_all_buf(&mut request).await {
        Ok(()) => stream.flush().await,
        failed => failed,
    };
    if stream.fill_buf().await?.is_empty() {
        sent?;
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(stream)
}

/// A response whose body is unread. Reading it makes the connection reusable.
pub(super) struct Response<'a> {
    pub(super) head: Head,
    stream: Stream,
    idle: &'a mut Option<Stream>,
}

impl Response<'_> {
    /// Passes each piece of the body to `take`, and returns its length.
    pub(super) async fn stream(mut self, take: impl FnMut(&[u8])) -> Result<u64, Failure> {
        let length = self.head.read_body(&mut self.stream, take).await?;
        self.finish();
        Ok(length)
    }

    /// Reads a body whose announced length is that of `buffer`.
    pub(super) async fn read_into(mut self, buffer: &mut [u8]) -> Result<(), Failure> {
        self.stream.read_exact(buffer).await?;
        self.finish();
        Ok(())
    }

    /// Returns the start of the body, without leading white space.
    pub(super) async fn document(self) -> Result<String, Failure> {
        let mut text = Vec::new();
        let keep = |piece: &[u8]| match text.len() {
            0 => text.extend_from_slice(piece.trim_ascii_start()),
            1..MAX_DOCUMENT => text.extend_from_slice(piece),
            _ => {}
        };
        self.stream(keep).await?;
        Ok(String::from_utf8_lossy(&text).into_owned())
    }

    fn finish(self) {
        *self.idle = (!self.head.is_last).then_some(self.stream);
    }
}
