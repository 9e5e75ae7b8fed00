//! A Redis client: one connection, without retries.

use std::{io, net::SocketAddr};

use bytes::BytesMut;
use infinicache_resp::{reply, request};
use infinicache_socket::{Stream, simulation};
use redis_protocol::resp2::types::BytesFrame;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Maximum reply size in bytes. Values are at most 1.4 MB.
const MAX_REPLY_BYTES: usize = 4 << 20;

/// A connection to a proxy.
#[derive(Debug)]
pub(crate) struct Redis {
    stream: Stream,
    received: BytesMut,
}

impl Redis {
    pub(crate) async fn connect(to: SocketAddr) -> io::Result<Self> {
        let stream = simulation::connect(to).await?;
        Ok(Self {
            stream: Stream::Simulated(stream),
            received: BytesMut::new(),
        })
    }

    /// Sends a command and waits for its reply.
    pub(crate) async fn ask(&mut self, words: &[&[u8]]) -> io::Result<BytesFrame> {
        self.send(&[words]).await?;
        self.reply().await
    }

    /// Sends `commands` in one write.
    pub(crate) async fn send(&mut self, commands: &[&[&[u8]]]) -> io::Result<()> {
        let mut bytes = BytesMut::new();
        for words in commands {
            request::encode(&mut bytes, words);
        }
        self.stream.write_all(&bytes).await
    }

    /// Waits for the next reply.
    pub(crate) async fn reply(&mut self) -> io::Result<BytesFrame> {
        loop {
            if let Some(reply) =
                reply::take(&mut self.received, MAX_REPLY_BYTES).map_err(io::Error::other)?
            {
                return Ok(reply);
            }
            if self.stream.read_buf(&mut self.received).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}
