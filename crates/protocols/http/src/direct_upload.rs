//! The gateway's side of a write whose client [sends the units itself](infinicache_wire::s3_direct).

use std::io;

use bytes::BytesMut;
use futures_util::TryStreamExt;
use infinicache_engine::{Error, Pool, Upload};
use infinicache_remote::LeaderClient;
use infinicache_wire::s3_direct::{self, WriteReply, WriteRequest};
use tokio::sync::mpsc;

use crate::body::ByteStream;

/// The maximum size of a client's message.
const MAX_MESSAGE_BYTES: usize = 256;

/// The messages from and to a client that sends a value to the nodes.
pub struct DirectUpload {
    size: u64,
    body: ByteStream,
    input: BytesMut,
    replies: mpsc::Sender<WriteReply>,
}

impl DirectUpload {
    /// Returns the upload of `size` bytes whose request has `body`, and the messages for its response.
    pub fn new(size: u64, body: ByteStream) -> (Self, mpsc::Receiver<WriteReply>) {
        let (replies, receiver) = mpsc::channel(1);
        let input = BytesMut::new();
        (
            Self {
                size,
                body,
                input,
                replies,
            },
            receiver,
        )
    }

    /// Opens the write, and serves the client until it asks for the commit.
    pub(crate) async fn run(
        mut self,
        leader: &LeaderClient,
        key: &[u8],
    ) -> Result<Upload<LeaderClient>, Error> {
        let (mut opened, upload) = leader.delegate_write(key, self.size).await?;
        opened.reference = None;
        let mut reserved = opened.reserved;
        let mut reply = WriteReply::Opened(opened);
        loop {
            self.replies.send(reply).await.map_err(|_| Error::NoWrite)?;
            match self.receive().await? {
                Some(WriteRequest::Reserve(bytes)) if reserved < bytes && bytes <= self.size => {
                    reserved = leader.reserve(upload.write(), bytes).await?;
                    reply = WriteReply::Reserved(reserved);
                }
                Some(WriteRequest::Commit)
                    if reserved >= self.size && self.receive().await?.is_none() =>
                {
                    return Ok(upload);
                }
                _ => return Err(Error::Io(io::ErrorKind::InvalidData.into())),
            }
        }
    }

    /// Returns the client's next message, or `None` at the end of its body.
    async fn receive(&mut self) -> io::Result<Option<WriteRequest>> {
        loop {
            if let Some(request) = s3_direct::decode(&mut self.input, MAX_MESSAGE_BYTES)? {
                return Ok(Some(request));
            }
            match self.body.try_next().await? {
                Some(piece) => self.input.extend_from_slice(&piece),
                None => return Ok(None),
            }
        }
    }
}
